import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { SnapshotService, VmService, VolumeService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Snapshot, Volume } from "../../api/model.ts";
import { after, completed } from "../../api/task.ts";
import { objectOf, vmPath, volumePath } from "../../display.ts";
import { bytes, count, exactBytes, list, parseBytes } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta, Prompt } from "../action.ts";
import { begun, calling, callingWith, step } from "../action.ts";
import {
  type MetadataDraft,
  metadataFlagsOf,
  metadataOf,
  NO_METADATA,
  whyProtected,
} from "../metadata/metadata.ts";
import { mib } from "../vm/settings.ts";
import { COPY_ALL, nameNow } from "../vm/snapshot.ts";

/** Names the volume's owner and a remedy, or returns "" if it has no owner. `remedy` applies if the owner is a VM. */
export function inUse({ owner }: Volume, remedy = "remove the disk in the VM's settings first"): string {
  const { kind, name } = objectOf(owner);
  if (kind === "vm") return `In use by VM ${name}: ${remedy}`;
  if (kind === "nbd") return `Served over NBD by ${name}: stop the NBD server first`;
  if (kind === "template") return `In use by template ${name}`;
  return owner && "In use by a task: wait for the task to finish";
}

/** Like `inUse`, but also covers a volume that is attached to a stopped VM or holds saved memory. */
export function whyNotFree(volume: Volume): string {
  if (volume.owner || !volume.attachedTo) return inUse(volume);
  const { kind, name } = objectOf(volume.attachedTo);
  if (volume.content === "memory") return `Holds the memory of ${kind === "vm" ? "VM" : kind} ${name}`;
  if (volume.content === "firmware") return `Holds the UEFI variables and TPM of VM ${name}`;
  return `Attached to VM ${name}: remove the disk in the VM's settings first`;
}

/** Raises the replica count of volumes that are below the pool's default, unless an operator chose that count. */
export const raiseReplicas: Action<readonly Volume[]> = {
  name: "Raise replicas",
  call: "VolumeService/RaiseReplicas",
  role: "operator",
  disabledReason: volumes => (volumes.length > 0 ? "" : "No volume is below the default"),
  confirm: volumes => ({
    title: `Raise ${count(volumes.length, "volume")} to the default number of replicas?`,
    effects: [`Replicas are added to ${list(volumes.map(volume => volume.name))} while VMs keep running.`],
  }),
  run: async (_, meta) => {
    await client(VolumeService).raiseReplicas({ meta });
    return {};
  },
  command: () => ["volume", "raise-replicas"],
};

export interface VolumeOptions extends MetadataDraft {
  /** Empty for the pool's default. */
  replicas: string;
}

export const DEFAULT_OPTIONS: VolumeOptions = { ...NO_METADATA, replicas: "" };

export const createCommandOf = (name: string, sizeBytes: bigint, options: VolumeOptions): string[] => [
  ...["volume", "create", name, "--size", mib(sizeBytes)],
  ...option("--replicas", options.replicas),
  ...metadataFlagsOf(options),
];

export async function createEmpty(
  name: string,
  sizeBytes: bigint,
  meta: Meta,
  options = DEFAULT_OPTIONS,
): Promise<ActionResult> {
  const volume = await client(VolumeService).create({
    meta,
    name,
    sizeBytes,
    replicas: Number(options.replicas),
    metadata: metadataOf(options),
  });
  return { path: volumePath(volume.name) };
}

export const scrub: Action<Volume> = {
  name: "Scrub",
  call: "VolumeService/Scrub",
  role: "operator",
  disabledReason: volume =>
    volume.scrub
      ? "A scrub is already running"
      : volume.health === "unavailable"
        ? "No replica is reachable"
        : "",
  run: async (volume, meta) => ({
    task: (await client(VolumeService).scrub({ meta, volume: volume.name })).id,
  }),
  command: volume => ["volume", "scrub", volume.name],
};

const deletion = (volume: Volume) => callOf(VolumeService.method.delete, { volume: volume.name });
const snapshotDeletion = (snapshot: string) => callOf(SnapshotService.method.delete, { snapshot });
const snapshotsOf = ({ name, snapshots }: Volume): string[] =>
  snapshots.map(snapshot => `${name}@${snapshot}`);

const removeAlone: Action<Volume> = {
  name: "Delete",
  call: "VolumeService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: volume => whyProtected(volume) || whyNotFree(volume),
  confirm: volume => ({
    title: `Delete ${volume.name}?`,
    effects: ["This cannot be undone."],
    typed: volume.name,
  }),
  ...calling(deletion, () => ({ path: "/volumes" })),
  command: volume => ["volume", "delete", volume.name],
};

export const remove: Action<Volume> = {
  ...removeAlone,
  alternative: {
    when: volume => volume.snapshots.length > 0,
    label: "Also delete the snapshots",
    by: {
      ...removeAlone,
      calls: volume => [...snapshotsOf(volume).map(snapshotDeletion), deletion(volume)],
      run: async (volume, meta) => {
        const { snapshots } = await client(SnapshotService).list({ volume: volume.name });
        // Only the snapshots that the dialog listed. Their IDs keep the request IDs stable for a retry.
        for (const snapshot of snapshots.filter(each => volume.snapshots.includes(each.name))) {
          await snapshotDeletion(full(snapshot))
            .send(step(meta, String(snapshot.id)))
            .then(completed)
            .catch(after(`snapshot ${snapshot.name} was not deleted`));
        }
        return removeAlone.run(volume, meta);
      },
      commandsBefore: volume => snapshotsOf(volume).map(snapshot => ["snapshot", "delete", snapshot]),
    },
  },
};

/** Initial size of a VM that is created from a volume. */
const VCPUS = 2;
const MEMORY_BYTES = 2n << 30n;

export const createVm: Prompt<Volume> = {
  name: "Create VM from volume",
  call: "VmService/Create",
  role: "operator",
  disabledReason: whyNotFree,
  title: volume => `Create a VM from ${volume.name}`,
  label: "VM name",
  effect: `The VM boots from this volume, with ${VCPUS} vCPUs and ${bytes(MEMORY_BYTES)} of memory. Add a NIC in its settings, then start it.`,
  first: () => "",
  run: async (volume, name, meta) => {
    const sizes = { vcpus: VCPUS, memoryBytes: MEMORY_BYTES };
    // Without `spec`, the server assumes an old client and creates the VM without a PCI bus.
    const vm = await client(VmService).create({ meta, name, ...sizes, disks: [volume.name], spec: {} });
    return { path: vmPath(vm.name) };
  },
  command: (volume, name) => [
    ...["vm", "create", name, "--vcpus", String(VCPUS), "--memory", mib(MEMORY_BYTES)],
    ...["--disk", volume.name],
  ],
};

export const resize: Prompt<Volume> = {
  name: "Resize",
  call: "VolumeService/Resize",
  role: "operator",
  disabledReason: () => "",
  title: volume => `Resize ${volume.name}`,
  label: "New size",
  effect:
    "A running guest sees the new size immediately. Extend the file system inside the guest afterwards.",
  first: volume => exactBytes(volume.sizeBytes),
  fieldError: (size, volume) => {
    const wanted = parseBytes(size);
    if (!wanted) return "Enter a size, such as 20 GiB";
    return wanted > volume.sizeBytes ? "" : `The volume is ${exactBytes(volume.sizeBytes)} and cannot shrink`;
  },
  ...callingWith((volume, size) =>
    callOf(VolumeService.method.resize, { volume: volume.name, sizeBytes: parseBytes(size) ?? 0n }),
  ),
  command: (volume, size) => ["volume", "resize", volume.name, mib(parseBytes(size) ?? 0n)],
};

export const takeSnapshot: Prompt<string> = {
  name: "Take snapshot",
  call: "SnapshotService/Create",
  role: "operator",
  disabledReason: () => "",
  title: volume => `Take a snapshot of ${volume}`,
  label: "Name",
  effect: "The snapshot contains all data written so far. A VM that uses the volume keeps running.",
  first: nameNow,
  run: async (volume, name, meta) => ({
    task: (await client(SnapshotService).create({ meta, volume, name })).id,
  }),
  command: (volume, name) => ["volume", "snapshot", volume, name],
};

const full = (snapshot: Snapshot): string => `${snapshot.volume}@${snapshot.name}`;

export const revert: Action<Snapshot> = {
  name: "Revert",
  call: "VolumeService/Revert",
  role: "operator",
  isDestructive: true,
  disabledReason: snapshot => (snapshot.state === "ready" ? "" : "The snapshot is not ready"),
  confirm: snapshot => ({
    title: `Revert ${snapshot.volume} to ${snapshot.name}?`,
    effects: ["This cannot be undone."],
    typed: full(snapshot),
  }),
  ...calling(snapshot => callOf(VolumeService.method.revert, { snapshot: full(snapshot) }), begun),
  command: snapshot => ["volume", "revert", full(snapshot)],
};

/** `isFull`: the clone shares no data with its source. */
const cloning = (isFull: boolean): Prompt<Snapshot> => ({
  name: "Clone",
  call: "VolumeService/CloneSnapshot",
  role: "operator",
  disabledReason: snapshot => (snapshot.state === "ready" ? "" : "The snapshot is not ready"),
  title: snapshot => `Create a volume from ${snapshot.name}`,
  label: "New volume name",
  effect: isFull
    ? "All data is copied, which takes time and space."
    : "The new volume shares data with the snapshot and uses no space until data changes.",
  first: snapshot => `${snapshot.volume}-${snapshot.name}`,
  run: async (snapshot, name, meta) => {
    const request = { meta, snapshot: full(snapshot), name, full: isFull };
    return { task: (await client(VolumeService).cloneSnapshot(request)).id };
  },
  command: (snapshot, name) => ["volume", "clone", full(snapshot), name, ...(isFull ? ["--full"] : [])],
});

export const cloneSnapshot: Prompt<Snapshot> = {
  ...cloning(false),
  alternative: { label: COPY_ALL, by: cloning(true) },
};

export const removeSnapshot: Action<Snapshot> = {
  name: "Delete",
  call: "SnapshotService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: snapshot => (snapshot.state === "deleting" ? "Deletion is in progress" : ""),
  confirm: snapshot => ({
    title: `Delete snapshot ${snapshot.name}?`,
    effects: ["The volume and clones of the snapshot are not affected."],
    typed: full(snapshot),
  }),
  ...calling(snapshot => callOf(SnapshotService.method.delete, { snapshot: full(snapshot) }), begun),
  command: snapshot => ["snapshot", "delete", full(snapshot)],
};
