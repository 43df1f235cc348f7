/**
 * The API's messages with union types for their state strings, which the generated code types as `string`.
 * The values are documented in the .proto files. They are not checked at run time and a newer daemon may add values,
 * so code that maps a state needs a fallback.
 */

import type * as alert from "./gen/pool/v1/alert_pb.ts";
import type * as common from "./gen/pool/v1/common_pb.ts";
import type * as live from "./gen/pool/v1/live_pb.ts";
import type * as network from "./gen/pool/v1/network_pb.ts";
import type * as pool from "./gen/pool/v1/pool_pb.ts";
import type * as recovery from "./gen/pool/v1/recovery_pb.ts";

export type VmState =
  | "running"
  | "starting"
  | "stopping"
  | "stopped"
  | "paused"
  | "suspended"
  | "migrating"
  | "recovering"
  | "importing"
  | "failed";
export type HostDuty = "active" | "cordoned" | "draining" | "maintenance";
export type HostState = "joining" | "up" | "lost" | "removed" | "cordoned" | "draining" | "maintenance";
export type DiskState = "starting" | "up" | "failed" | "leaving" | "unused" | "lost";
export type VolumeHealth = "healthy" | "syncing" | "degraded" | "unavailable" | "damaged";
export type ReplicaState = "in-sync" | "syncing" | "gone";
export type SnapshotState = "taking" | "ready" | "deleting";
export type NbdState = "starting" | "serving" | "stopping" | "lost";
export type VolumeCopyState = "whole" | "partial" | "damaged" | "none" | "unreachable";
export type LostFoundState = "kept" | "ending" | "deleting";
export type TaskState = "running" | "done" | "failed" | "cancelled";
export type MigrationPhase =
  "queued" | "intent" | "prepared" | "copying" | "paused" | "committed" | "done" | "aborted" | "reclaimed";
export type NetworkState = "ready" | "degraded" | "missing";
export type AlertState = "pending" | "raised" | "ended";
export type AlertSeverity = "critical" | "warning";
export type AccessTokenState = "valid" | "expired";
export type JoinTokenState = "unused" | "used" | "revoked" | "expired";

/** The narrowed fields of each message. `Task.phase` is not listed, because it is free text. */
interface Narrowed {
  "pool.v1.AccessToken": { state: AccessTokenState };
  "pool.v1.Alert": { state: AlertState; severity: AlertSeverity };
  "pool.v1.Disk": { state: DiskState };
  "pool.v1.Host": { state: HostState; duty: HostDuty };
  "pool.v1.JoinToken": { state: JoinTokenState };
  "pool.v1.LostFound": { state: LostFoundState };
  "pool.v1.Migration": { outcome: TaskState; phase: MigrationPhase };
  "pool.v1.NetworkAtHost": { state: NetworkState };
  "pool.v1.Replica": { state: ReplicaState };
  "pool.v1.Snapshot": { state: SnapshotState };
  "pool.v1.Task": { state: TaskState };
  "pool.v1.Vm": { state: VmState };
  "pool.v1.VmSnapshot": { state: SnapshotState };
  "pool.v1.Volume": { health: VolumeHealth };
  "pool.v1.VolumeCopy": { state: VolumeCopyState };
  "pool.v1.VolumeNbd": { state: NbdState };
}

type FieldsOf<Name> = Name extends keyof Narrowed ? Narrowed[Name] : unknown;

/** Narrows the state fields of a message and of the messages in its fields and lists. */
export type Typed<Value> = Value extends (infer Item)[]
  ? Typed<Item>[]
  : Value extends { $typeName: infer Name }
    ? { [Key in keyof Value]: Key extends keyof FieldsOf<Name> ? FieldsOf<Name>[Key] : Typed<Value[Key]> }
    : Value;

/** Casts a message that did not come from `client`, such as one that a test has built. */
export const typed = <Value>(message: Value) => message as Typed<Value>;

export type AccessToken = Typed<pool.AccessToken>;
export type Alert = Typed<alert.Alert>;
export type Disk = Typed<pool.Disk>;
export type Host = Typed<pool.Host>;
export type JoinToken = Typed<pool.JoinToken>;
export type LiveUpdate = Typed<live.LiveUpdate>;
export type LostFound = Typed<recovery.LostFound>;
export type Migration = Typed<pool.Migration>;
export type Network = Typed<network.Network>;
export type Replica = Typed<pool.Replica>;
export type Snapshot = Typed<pool.Snapshot>;
export type Task = Typed<common.Task>;
export type Vm = Typed<pool.Vm>;
export type VmSnapshot = Typed<pool.VmSnapshot>;
export type Volume = Typed<pool.Volume>;
export type VolumeCopy = Typed<recovery.VolumeCopy>;
