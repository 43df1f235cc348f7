import { Code, ConnectError } from "@connectrpc/connect";
import { client } from "../api/client.ts";
import {
  SnapshotService,
  type Vm,
  VmService,
  type VmSnapshot,
  VolumeService,
} from "../api/gen/pool/v1/pool_pb.ts";
import { RequestId } from "../api/request.ts";
import { BLOCK_BYTES, END, header, padded } from "../ova/tar.ts";
import { VmdkStream } from "../ova/vmdk.ts";
import { descriptor } from "../ova/write.ts";
import { type Sink, saveAs, type Tell } from "./saveFile.ts";

/** A VM as it is, or as it was. */
export interface Exported {
  vm: Vm;
  snapshot: VmSnapshot | undefined;
  /** The appliance includes the MAC addresses. */
  keepMacs?: boolean;
}

const full = ({ vm, snapshot }: Exported): string => (snapshot ? `${vm.name}@${snapshot.name}` : vm.name);

export const fileOf = ({ vm }: Exported): string => `${vm.name}.ova`;

export const commandOf = (exported: Exported): string[] => [
  "vm",
  "export",
  full(exported),
  fileOf(exported),
  ...(exported.keepMacs ? ["--keep-macs"] : []),
];

export function refuses({ vm, snapshot }: Exported): string {
  if (snapshot) return snapshot.state === "ready" ? "" : `It is ${snapshot.state}`;
  return vm.state === "stopped" || vm.state === "failed"
    ? ""
    : `Stop ${vm.name} first, or export a snapshot of it`;
}

/** A volume that is read. */
export interface Disk {
  volume: string;
  /** Empty: as it is now. */
  snapshot: string;
  sizeBytes: bigint;
}

function disksOf({ vm, snapshot }: Exported, signal: AbortSignal): Promise<Disk[]> {
  if (!snapshot) {
    const now = async (volume: string) => {
      const { sizeBytes } = await client(VolumeService).show({ ref: volume }, { signal });
      return { volume, snapshot: "", sizeBytes };
    };
    return Promise.all(vm.disks.map(now));
  }
  const then = async (ref: string) => {
    const { volume, name, sizeBytes } = await client(SnapshotService).show({ ref }, { signal });
    return { volume, snapshot: name, sizeBytes };
  };
  return Promise.all(snapshot.disks.map(then));
}

/** Writes a VM with its disks as an appliance. `tell` hears how many bytes of its disks are through, and of how many. */
export async function write(exported: Exported, sink: Sink, tell: Tell, signal: AbortSignal): Promise<void> {
  const { vm: shown } = exported;
  const vm = await client(VmService).show({ ref: shown.name }, { signal });
  const disks = await disksOf({ ...exported, vm }, signal);
  const named = disks.map((disk, at) => ({ ...disk, file: `${vm.name}-disk${at + 1}.vmdk` }));
  const { name, vcpus, memoryBytes } = vm;
  const nics = vm.nics.map(({ network, mac }) => ({ network, mac: exported.keepMacs ? mac : "" }));
  const text = new TextEncoder().encode(descriptor({ name, vcpus, memoryBytes, disks: named, nics }));
  await sink.write(0, header(`${name}.ovf`, text.length));
  await sink.write(BLOCK_BYTES, new Uint8Array(text));
  let at = BLOCK_BYTES + padded(text.length);
  const all = disks.reduce((sum, disk) => sum + Number(disk.sizeBytes), 0);
  let before = 0;
  for (const disk of named) {
    const size = Number(disk.sizeBytes);
    const start = at + BLOCK_BYTES;
    let end = start;
    const image = new VmdkStream(size, async bytes => {
      await sink.write(end, bytes);
      end += bytes.length;
    });
    await image.begin();
    const begun = before;
    await readDisk(disk, signal, async (offset, data) => {
      await image.add(offset, data);
      tell(begun + offset + data.length, all);
    });
    await image.finish();
    await sink.write(at, header(disk.file, end - start));
    at = start + padded(end - start);
    before += size;
  }
  await sink.write(at, END);
}

/** Gives its data in the order of the disk; what is left out is zeros. */
export async function readDisk(
  { volume, snapshot }: Disk,
  signal: AbortSignal,
  take: (offset: number, data: Uint8Array) => Promise<void>,
): Promise<void> {
  const request = { meta: new RequestId().meta, volume, snapshot };
  for await (const { part } of client(VolumeService).export(request, { signal })) {
    if (part.case === "piece") await take(Number(part.value.offset), part.value.data);
    if (part.case === "end") return;
  }
  throw new ConnectError(`The host did not send all of ${volume}. Try it again.`, Code.DataLoss);
}

/** The same into a file that the user chooses. */
export const save = (exported: Exported, tell: Tell, signal: AbortSignal): Promise<boolean> =>
  saveAs(fileOf(exported), sink => write(exported, sink, tell, signal));
