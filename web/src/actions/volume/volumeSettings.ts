import { client } from "../../api/client.ts";
import { VOLUME_RULES } from "../../api/gen/limits.ts";
import { VolumeService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Volume } from "../../api/model.ts";
import { volumePath } from "../../display.ts";
import { exactRate, parseRate } from "../../ui/format.ts";
import type { ActionResult, Meta } from "../action.ts";
import { enterWhole, isWhole } from "../range.ts";
import { mib } from "../vm/settings.ts";

/** Form values of a volume's settings. */
export interface Draft {
  name: string;
  replicas: string;
  /** IOPS limit; empty for no limit. */
  operations: string;
  /** Bandwidth limit; empty for no limit. */
  bandwidth: string;
}

export const draftOf = (volume: Volume): Draft => ({
  name: volume.name,
  replicas: String(volume.replicasWanted),
  operations: volume.operationsPerSMax > 0n ? String(volume.operationsPerSMax) : "",
  bandwidth: volume.bytesPerSMax > 0n ? exactRate(volume.bytesPerSMax) : "",
});

/** Returns validation errors by field. The server checks whether more replicas can be placed. */
export function fieldErrorsOf({ name, replicas, operations, bandwidth }: Partial<Draft>): Partial<Draft> {
  const fieldErrors: Partial<Draft> = {};
  if (name === "") fieldErrors.name = "Enter a name";
  if (replicas !== undefined && !isWhole(replicas, VOLUME_RULES.replicas_wanted))
    fieldErrors.replicas = enterWhole(VOLUME_RULES.replicas_wanted);
  if (operations && !isWhole(operations, VOLUME_RULES.iops_max))
    fieldErrors.operations = `${enterWhole(VOLUME_RULES.iops_max)}, or leave empty`;
  if (bandwidth && !parseRate(bandwidth))
    fieldErrors.bandwidth = "Enter a rate, such as 100 MiB/s, or leave empty";
  return fieldErrors;
}

export async function set(volume: string, changes: Partial<Draft>, meta: Meta): Promise<ActionResult> {
  const { name, replicas, operations, bandwidth } = changes;
  const changed = await client(VolumeService).set({
    meta,
    volume,
    ...(name !== undefined && { name }),
    ...(replicas !== undefined && { replicas: Number(replicas) }),
    ...(operations !== undefined && { operationsPerSMax: BigInt(operations || "0") }),
    ...(bandwidth !== undefined && { bytesPerSMax: parseRate(bandwidth) ?? 0n }),
  });
  return name === undefined ? {} : { path: volumePath(changed.name) };
}

const FLAGS: Record<keyof Draft, string> = {
  name: "--name",
  replicas: "--replicas",
  operations: "--iops",
  bandwidth: "--bandwidth",
};

export function commandOf(volume: string, changes: Partial<Draft>): string[] {
  const keys = Object.keys(changes) as (keyof Draft)[];
  return ["volume", "set", volume, ...keys.flatMap(key => [FLAGS[key], word(key, changes[key] ?? "")])];
}

function word(key: keyof Draft, value: string): string {
  // An empty field means no limit, which is 0 on the command line.
  return key === "bandwidth" && value ? mib(parseRate(value) ?? 0n) : value || "0";
}
