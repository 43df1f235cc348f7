import { client } from "../api/client.ts";
import {
  type Snapshot,
  SnapshotService,
  VmService,
  type Volume,
  VolumeService,
} from "../api/gen/pool/v1/pool_pb.ts";
import { bytes, count, list, parseBytes } from "../ui/format.ts";
import { objectOf, vmPath, volumePath } from "../words.ts";
import type { Action, Begun, Meta, Question } from "./action.ts";
import { mib } from "./settings.ts";
import { COPY_ALL, nameNow } from "./snapshot.ts";

/** Who has it open, and what helps; empty: nobody. `remedy`: if it is a VM. */
export function inUse({ owner }: Volume, remedy = "remove the disk in its settings first"): string {
  const { kind, name } = objectOf(owner);
  if (kind === "vm") return `In use by the VM ${name}: ${remedy}`;
  if (kind === "nbd") return `${name} serves it over NBD: stop that first`;
  if (kind === "template") return `It is a disk of the template ${name}`;
  return owner && "The pool works on it: wait until that has ended";
}

/** As `inUse`, but a volume also counts that belongs to a stopped VM, or holds the memory of a snapshot. */
export function whyNotFree(volume: Volume): string {
  if (volume.owner || !volume.attachedTo) return inUse(volume);
  const { kind, name } = objectOf(volume.attachedTo);
  if (volume.content === "memory") return `It holds the memory of the ${kind === "vm" ? "VM" : kind} ${name}`;
  return `It is a disk of the VM ${name}: remove the disk in its settings first`;
}

/** Of all volumes that want fewer replicas than the pool's default without an operator having chosen that. */
export const raiseReplicas: Action<readonly Volume[]> = {
  name: "Raise replicas",
  call: "VolumeService/RaiseReplicas",
  role: "operator",
  refuses: volumes => (volumes.length > 0 ? "" : "No volume is below the default"),
  confirm: volumes => ({
    title: `Raise ${count(volumes.length, "volume")} to the default number of replicas?`,
    effects: [
      `Further replicas of ${list(volumes.map(volume => volume.name))} are copied, while VMs keep using them.`,
    ],
  }),
  run: async (_, meta) => {
    await client(VolumeService).raiseReplicas({ meta });
    return {};
  },
  command: () => ["volume", "raise-replicas"],
};

export async function createEmpty(name: string, sizeBytes: bigint, meta: Meta): Promise<Begun> {
  const volume = await client(VolumeService).create({ meta, name, sizeBytes });
  return { path: volumePath(volume.name) };
}

export const scrub: Action<Volume> = {
  name: "Scrub",
  call: "VolumeService/Scrub",
  role: "operator",
  refuses: volume =>
    volume.scrub ? "A scrub is under way" : volume.health === "unavailable" ? "No replica answers" : "",
  run: async (volume, meta) => ({
    task: (await client(VolumeService).scrub({ meta, volume: volume.name })).id,
  }),
  command: volume => ["volume", "scrub", volume.name],
};

export const remove: Action<Volume> = {
  name: "Delete",
  call: "VolumeService/Delete",
  role: "operator",
  isHarmful: true,
  refuses: whyNotFree,
  confirm: volume => ({
    title: `Delete ${volume.name}?`,
    effects: [
      "All of its data is deleted on every host.",
      ...(volume.snapshots.length > 0 ? [`Its snapshots go with it: ${volume.snapshots.join(", ")}.`] : []),
    ],
    typed: volume.name,
  }),
  run: async (volume, meta) => {
    await client(VolumeService).delete({ meta, volume: volume.name });
    return { path: "/volumes" };
  },
  command: volume => ["volume", "delete", volume.name],
};

/** What a VM has that is made of a disk: its settings change it. */
const VCPUS = 2;
const MEMORY_BYTES = 2n << 30n;

export const createVm: Question<Volume> = {
  name: "Create a VM from it",
  call: "VmService/Create",
  role: "operator",
  refuses: whyNotFree,
  title: volume => `Create a VM from ${volume.name}`,
  label: "Name of the VM",
  effect: `It boots from this volume, with ${VCPUS} vCPUs and ${bytes(MEMORY_BYTES)}. Add a network in its settings, then start it.`,
  first: () => "",
  run: async (volume, name, meta) => {
    const sizes = { vcpus: VCPUS, memoryBytes: MEMORY_BYTES };
    // Without `spec` the pool takes this for an old program, and makes a VM without a PCI bus.
    const vm = await client(VmService).create({ meta, name, ...sizes, disks: [volume.name], spec: {} });
    return { path: vmPath(vm.name) };
  },
  command: (volume, name) => [
    ...["vm", "create", name, "--vcpus", String(VCPUS), "--memory", mib(MEMORY_BYTES)],
    ...["--disk", volume.name],
  ],
};

export const grow: Question<Volume> = {
  name: "Grow",
  call: "VolumeService/Resize",
  role: "operator",
  refuses: () => "",
  title: volume => `Grow ${volume.name}`,
  label: "New size",
  effect: "A running guest sees the new size at once. Its file system has to be grown there.",
  first: volume => bytes(volume.sizeBytes),
  mistake: (size, volume) => {
    const wanted = parseBytes(size);
    if (!wanted) return "A size such as 20 GiB";
    return wanted > volume.sizeBytes ? "" : `It has ${bytes(volume.sizeBytes)}, and can't shrink`;
  },
  run: async (volume, size, meta) => {
    await client(VolumeService).resize({ meta, volume: volume.name, sizeBytes: parseBytes(size) ?? 0n });
    return {};
  },
  command: (volume, size) => ["volume", "resize", volume.name, mib(parseBytes(size) ?? 0n)],
};

export const takeSnapshot: Question<string> = {
  name: "Take a snapshot",
  call: "SnapshotService/Create",
  role: "operator",
  refuses: () => "",
  title: volume => `Take a snapshot of ${volume}`,
  label: "Name",
  effect: "It holds what has been written until now. A VM that uses the volume runs on.",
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
  isHarmful: true,
  refuses: snapshot => (snapshot.state === "ready" ? "" : `It is ${snapshot.state}`),
  confirm: snapshot => ({
    title: `Revert ${snapshot.volume} to ${snapshot.name}?`,
    effects: [
      "Everything that was written since then is lost.",
      "The volume must not be in use: stop its VM first.",
    ],
    typed: full(snapshot),
  }),
  run: async (snapshot, meta) => ({
    task: (await client(VolumeService).revert({ meta, snapshot: full(snapshot) })).id,
  }),
  command: snapshot => ["volume", "revert", full(snapshot)],
};

/** `isFull`: it shares nothing with its origin. */
const cloning = (isFull: boolean): Question<Snapshot> => ({
  name: "Clone",
  call: "VolumeService/CloneSnapshot",
  role: "operator",
  refuses: snapshot => (snapshot.state === "ready" ? "" : `It is ${snapshot.state}`),
  title: snapshot => `Create a volume from ${snapshot.name}`,
  label: "Name of the new volume",
  effect: isFull
    ? "It gets its own copy of all data, which takes time and space."
    : "It begins with what the snapshot holds, and takes no space until data changes.",
  first: snapshot => `${snapshot.volume}-${snapshot.name}`,
  run: async (snapshot, name, meta) => {
    const request = { meta, snapshot: full(snapshot), name, full: isFull };
    return { task: (await client(VolumeService).cloneSnapshot(request)).id };
  },
  command: (snapshot, name) => ["volume", "clone", full(snapshot), name, ...(isFull ? ["--full"] : [])],
});

export const cloneSnapshot: Question<Snapshot> = {
  ...cloning(false),
  overrule: { label: COPY_ALL, by: cloning(true) },
};

export const removeSnapshot: Action<Snapshot> = {
  name: "Delete",
  call: "SnapshotService/Delete",
  role: "operator",
  isHarmful: true,
  refuses: snapshot => (snapshot.state === "deleting" ? "It is being deleted" : ""),
  confirm: snapshot => ({
    title: `Delete the snapshot ${snapshot.name}?`,
    effects: ["The volume stays as it is, as do clones of the snapshot."],
    typed: full(snapshot),
  }),
  run: async (snapshot, meta) => ({
    task: (await client(SnapshotService).delete({ meta, snapshot: full(snapshot) })).id,
  }),
  command: snapshot => ["snapshot", "delete", full(snapshot)],
};
