import { Code, ConnectError } from "@connectrpc/connect";
import { client } from "../../api/client.ts";
import { type ApplianceDescription, VmService, VolumeService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm, VmSnapshot } from "../../api/model.ts";
import { RequestId } from "../../api/request.ts";
import { whyImporting } from "../../display.ts";
import { BLOCK_BYTES, END, header, padded } from "../../ova/tar.ts";
import { VmdkStream } from "../../ova/vmdk.ts";
import { type OnProgress, type Sink, saveAs } from "../saveFile.ts";

/** The source of an export: a VM or one of its snapshots. */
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

export function disabledReason({ vm, snapshot }: Exported): string {
  if (whyImporting(vm)) return whyImporting(vm);
  if (snapshot) return snapshot.state === "ready" ? "" : "The snapshot is not ready";
  return vm.state === "stopped" || vm.state === "failed"
    ? ""
    : `Stop ${vm.name} first, or export a snapshot of it`;
}

/** A volume or volume snapshot to export. */
export interface Disk {
  volume: string;
  /** Snapshot name; empty for the volume's current data. */
  snapshot: string;
  sizeBytes: bigint;
}

/** Asks the host for the appliance's descriptor, disks and warnings. */
export const describe = (exported: Exported, signal: AbortSignal): Promise<ApplianceDescription> =>
  client(VmService).describeAppliance(
    { vm: full(exported), keepMacs: exported.keepMacs ?? false },
    { signal },
  );

/** Writes a VM and its disks as an OVA appliance, and reports progress in bytes. */
export async function write(
  exported: Exported,
  sink: Sink,
  tell: OnProgress,
  signal: AbortSignal,
): Promise<void> {
  const { ovf, disks } = await describe(exported, signal);
  const text = new TextEncoder().encode(ovf);
  await sink.write(0, header(`${exported.vm.name}.ovf`, text.length));
  await sink.write(BLOCK_BYTES, new Uint8Array(text));
  let at = BLOCK_BYTES + padded(text.length);
  const all = disks.reduce((sum, disk) => sum + Number(disk.sizeBytes), 0);
  let before = 0;
  for (const disk of disks) {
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

/** Streams a disk's data in offset order. Skipped ranges are zeros. */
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
  throw new ConnectError(`The export of ${volume} is incomplete. Try again.`, Code.DataLoss);
}

/** Exports a VM to a file that the user chooses. */
export const save = (exported: Exported, tell: OnProgress, signal: AbortSignal): Promise<boolean> =>
  saveAs(fileOf(exported), sink => write(exported, sink, tell, signal));
