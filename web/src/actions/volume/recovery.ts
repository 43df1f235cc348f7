import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { RecoveryService } from "../../api/gen/pool/v1/recovery_pb.ts";
import type { LostFound, VolumeCopy } from "../../api/model.ts";
import { volumePath } from "../../display.ts";
import { list } from "../../ui/format.ts";
import type { Action, Prompt } from "../action.ts";
import { calling } from "../action.ts";

/** The replica from which an unavailable volume is recovered. */
export interface Choice {
  volume: string;
  copy: VolumeCopy;
  /** Unreachable hosts that may have a newer replica. */
  away: readonly string[];
}

/** Hosts whose replicas are given up, completely or in part. */
const givenUp = ({ copy, away }: Choice): string[] => [...away, ...(copy.missing ? [copy.host] : [])];

export const recover: Action<Choice> = {
  name: "Use this replica",
  call: "RecoveryService/Recover",
  role: "operator",
  isDestructive: true,
  disabledReason: ({ copy }) =>
    copy.state === "none"
      ? `${copy.host} has no data of this volume`
      : copy.state === "unreachable"
        ? `${copy.host} is not responding`
        : "",
  confirm: ({ volume, copy, away }) => ({
    title: `Recover from the replica on ${copy.host}?`,
    effects: [
      `This replica replaces all other replicas of ${volume}. Data that exists only on those is lost.`,
      ...(away.length > 0
        ? [`If possible, start ${list(away, away.length)} first: a newer replica may be there.`]
        : []),
      ...(copy.missing
        ? [
            `Some data is missing and will read as older data or zeros: ${copy.missing}. Check the volume's file systems afterwards.`,
          ]
        : []),
    ],
    typed: volume,
  }),
  ...calling(choice =>
    callOf(RecoveryService.method.recover, {
      volume: choice.volume,
      host: choice.copy.host,
      giveUp: givenUp(choice),
    }),
  ),
  command: choice => [
    ...["volume", "recover", choice.volume, "--from", choice.copy.host],
    ...givenUp(choice).flatMap(host => ["--give-up", host]),
  ],
};

/** The former name of the volume, or its ID if the name is unknown. */
export const nameOf = (data: LostFound): string => data.name || `vol-${data.id}`;

const isLeaving = (data: LostFound): string => (data.state === "deleting" ? "Deletion is in progress" : "");

/** `isPartial`: the user accepts that some data is missing. */
const restoring = (isPartial: boolean): Prompt<LostFound> => ({
  name: "Restore",
  call: "RecoveryService/Restore",
  role: "operator",
  disabledReason: isLeaving,
  title: data => `Restore ${nameOf(data)} as a volume`,
  label: "Volume name",
  effect: data =>
    `The volume is created from the data on ${data.host}. Its other replicas are then added automatically.`,
  first: data => data.name,
  run: async ({ id, host }, name, meta) => {
    const request = { meta, id, host, name, giveUp: isPartial ? [host] : [] };
    const volume = await client(RecoveryService).restore(request);
    return { path: volumePath(volume.name) };
  },
  command: ({ id, host }, name) => [
    ...["volume", "lost-found", "restore", `vol-${id}`, host, name],
    ...(isPartial ? ["--give-up", host] : []),
  ],
});

export const restore: Prompt<LostFound> = {
  ...restoring(false),
  alternative: {
    reason: "COPY_IS_PARTIAL",
    label: "Continue anyway: missing data will read as older data or zeros",
    by: restoring(true),
  },
};

export const remove: Action<LostFound> = {
  name: "Delete",
  call: "RecoveryService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: isLeaving,
  confirm: data => ({
    title: `Delete the data of ${nameOf(data)} on ${data.host}?`,
    effects: ["This cannot be undone."],
    typed: nameOf(data),
  }),
  ...calling(({ id, host }) => callOf(RecoveryService.method.delete, { id, host })),
  command: ({ id, host }) => ["volume", "lost-found", "delete", `vol-${id}`, host],
};
