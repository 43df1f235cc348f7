import type { MessageInitShape } from "@bufbuild/protobuf";
import type { PcSpec, PcSpecSchema } from "../../api/gen/pool/v1/pc_pb.ts";

export const PC_FLAGS = {
  os: "--os",
  firmware: "--firmware",
  secureBoot: "--secure-boot",
  tpm: "--tpm",
  boot: "--boot",
  display: "--display",
  diskModel: "--disk-model",
  nicModel: "--nic-model",
  timezone: "--timezone",
  uuid: "--uuid",
  cpuModel: "--cpu-model",
  serialNumber: "--serial-number",
  updateKeys: "--update-keys",
  nicNames: "--nic-names",
};

/** Form values of the q35 settings, written as on the command line. */
export type PcDraft = Record<keyof typeof PC_FLAGS, string>;

const onOff = (value: boolean | undefined) => (value === undefined ? "" : value ? "on" : "off");

/** Without `pc`, all values are empty, which selects the pool's defaults. */
export const pcDraftOf = (pc?: PcSpec): PcDraft => ({
  os: pc?.os ?? "",
  firmware: pc?.firmware ?? "",
  secureBoot: onOff(pc?.secureBoot),
  tpm: onOff(pc?.tpm),
  boot: pc?.boot.join() ?? "",
  display: pc?.display ?? "",
  diskModel: pc?.diskModel ?? "",
  nicModel: pc?.nicModel ?? "",
  timezone: pc?.timezone ?? "",
  uuid: pc?.uuid ?? "",
  cpuModel: pc?.cpuModel ?? "",
  serialNumber: pc?.serialNumber ?? "",
  updateKeys: onOff(pc?.updateKeys),
  nicNames: pc?.nicNames ?? "",
});

/** Returns the q35 part of a request, or `undefined` if `values` has no q35 setting. */
export function pcOf(values: Partial<PcDraft>) {
  if (!Object.keys(PC_FLAGS).some(key => key in values)) return undefined;
  const { os, firmware, secureBoot, tpm, boot, display, diskModel, nicModel, timezone } = values;
  const { uuid, cpuModel, serialNumber, updateKeys, nicNames } = values;
  return {
    ...(os && { os }),
    ...(firmware && { firmware }),
    ...(secureBoot && { secureBoot: secureBoot === "on" }),
    ...(tpm && { tpm: tpm === "on" }),
    ...(boot && { boot: boot.split(",") }),
    ...(display && { display }),
    ...(diskModel && { diskModel }),
    ...(nicModel && { nicModel }),
    ...(uuid && { uuid }),
    ...(cpuModel && { cpuModel }),
    ...(updateKeys && { updateKeys: updateKeys === "on" }),
    timezone,
    serialNumber,
    nicNames,
  } satisfies MessageInitShape<typeof PcSpecSchema>;
}
