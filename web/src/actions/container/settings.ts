import { create } from "@bufbuild/protobuf";
import { type ContainerSpec, ContainerSpecSchema } from "../../api/gen/pool/v1/container_spec_pb.ts";
import { exactBytes, parseBytes, words } from "../../ui/format.ts";
import { option, quoted, unquoted } from "../../ui/shell.ts";
import { changesOf, mergeList } from "../useDraft.ts";

export interface Mount {
  volume: string;
  path: string;
  readOnly: boolean;
  /** The size of a new volume; empty for the default. */
  size: string;
}

const NONE = create(ContainerSpecSchema);
const SHELL = ["/bin/sh", "-c"];

/** A value with line breaks can't be edited as a line, so it is hidden and kept. */
const isLine = ([, value]: [string, string]) => !/[\r\n]/.test(value);

/** Returns the form values of a container's own settings. Empty ones select the image's. */
export function draftOf({ process, ...spec }: ContainerSpec = NONE) {
  const check = process?.health?.command ?? [];
  return {
    command: quoted(process?.command?.words ?? []),
    entrypoint: process?.entrypoint?.words.join(" ") ?? "",
    env: Object.entries(process?.env ?? {})
      .filter(isLine)
      .map(pair => pair.join("="))
      .join("\n"),
    user: process?.user ?? "",
    workdir: process?.workdir ?? "",
    health: check.slice(0, -1).join() === SHELL.join() ? (check[2] ?? "") : quoted(check),
    restart: spec.restart || "always",
    reservation: spec.memoryReservationBytes ? exactBytes(spec.memoryReservationBytes) : "",
    secrets: spec.secrets.join(" "),
    mounts: spec.mounts.map(({ volume, path, readOnly }): Mount => ({ volume, path, readOnly, size: "" })),
  };
}

export type Draft = ReturnType<typeof draftOf>;

const linesOf = (env: string): string[] =>
  env
    .split(/\r?\n/)
    .map(line => line.trimStart())
    .filter(line => line && !line.startsWith("#"));
const nameOf = (line: string): string => line.split("=")[0] ?? "";

export function mountErrorOf({ volume, path, size }: Mount): string {
  if (/[/\\]/.test(volume))
    return "Host folders can't be mounted, since containers migrate. Enter a volume name";
  if (!volume || !path.startsWith("/")) return "Enter a volume name and an absolute path";
  return size && !parseBytes(size) ? "Enter a size, such as 10 GiB" : "";
}

export function fieldErrorsOf(draft: Draft): Partial<Record<keyof Draft, string>> {
  const mounts = draft.mounts.map(mountErrorOf).find(Boolean);
  return {
    ...(!unquoted(draft.command) && { command: "Close the quote in the command" }),
    ...(linesOf(draft.env).some(line => !/^[^\s=]+=/.test(line)) && { env: "Enter one NAME=VALUE per line" }),
    ...(draft.reservation &&
      !parseBytes(draft.reservation) && { reservation: "Enter a size, such as 128 MiB" }),
    ...(mounts && { mounts }),
  };
}

/** Applies the edited fields to a container's settings, and keeps all that the form does not show. */
export function specOf(draft: Draft, before: ContainerSpec = NONE): ContainerSpec {
  const { command, entrypoint, health, reservation, secrets } = changesOf(draftOf(before), draft);
  const { process } = before;
  const listed = (words: string[] = []) => (words.length > 0 ? { words } : undefined);
  const { intervalMs, timeoutMs, startPeriodMs, retries } =
    process?.health ?? before.image?.defaults?.health ?? {};
  const check = health
    ? { intervalMs, timeoutMs, startPeriodMs, retries, command: [...SHELL, health] }
    : undefined;
  return create(ContainerSpecSchema, {
    process: {
      command: command === undefined ? process?.command : listed(unquoted(command)),
      entrypoint: entrypoint === undefined ? process?.entrypoint : listed([entrypoint].filter(Boolean)),
      health: health === undefined ? process?.health : check,
      env: Object.fromEntries([
        ...Object.entries(process?.env ?? {}).filter(pair => !isLine(pair)),
        ...linesOf(draft.env).map(line => [nameOf(line), line.slice(nameOf(line).length + 1)]),
      ]),
      user: draft.user,
      workdir: draft.workdir,
      stopSignal: process?.stopSignal,
    },
    restart: draft.restart,
    mounts: draft.mounts.map(({ size, ...mount }) => ({ ...mount, sizeBytes: parseBytes(size) })),
    secrets: secrets === undefined ? before.secrets : words(secrets),
    files: before.files,
    memoryReservationBytes:
      reservation === undefined ? before.memoryReservationBytes : parseBytes(reservation),
  });
}

/** Applies the user's edits of the settings `before` to the `current` ones. */
export function rebased(draft: Draft, before: ContainerSpec, current: ContainerSpec): Draft {
  const old = draftOf(before);
  const newest = draftOf(current);
  const mounts = (of: Draft) => of.mounts.map(mountWord).join();
  return {
    ...newest,
    ...changesOf(old, draft),
    env: mergeList(linesOf(old.env), linesOf(draft.env), linesOf(newest.env)).join("\n"),
    mounts: mounts(draft) === mounts(old) ? newest.mounts : draft.mounts,
  };
}

const sizeWord = (size: string): string => `${(parseBytes(size) ?? 0n) >> 20n}MiB`;

export const mountWord = ({ volume, path, readOnly, size }: Mount): string =>
  `${volume}:${path}${readOnly ? ":ro" : ""}${size && `,size=${sizeWord(size)}`}`;

/** Returns the flags for the differences from `before`. They end with the command. */
export function flagsOf(draft: Draft, before: Draft = draftOf()): string[] {
  const changes = changesOf(before, draft);
  const only = (here: Draft, notThere: Draft) => (flag: string, items: (of: Draft) => string[]) =>
    items(here).flatMap(item => (items(notThere).includes(item) ? [] : [flag, item]));
  const [added, removed] = [only(draft, before), only(before, draft)];
  const gone = before.mounts.filter(old => !draft.mounts.some(each => each.path === old.path));
  return [
    ...added("--env", of => linesOf(of.env)),
    ...removed("--remove-env", of => linesOf(of.env).map(nameOf)),
    ...added("--volume", of => of.mounts.map(mountWord)),
    ...gone.flatMap(mount => ["--remove-volume", mount.volume]),
    ...added("--secret", of => words(of.secrets)),
    ...removed("--remove-secret", of => words(of.secrets)),
    ...(["restart", "entrypoint", "user", "workdir"] as const).flatMap(key =>
      option(`--${key}`, changes[key] ?? ""),
    ),
    ...option("--health-cmd", changes.health ?? ""),
    ...(changes.reservation === undefined
      ? []
      : ["--memory-reservation", sizeWord(draft.reservation || "128M")]),
    ...option(
      "--reset",
      (["command", "entrypoint", "user", "workdir", "health"] as const)
        .filter(key => changes[key] === "")
        .join(),
    ),
    ...(changes.command ? ["--", ...(unquoted(changes.command) ?? [])] : []),
  ];
}
