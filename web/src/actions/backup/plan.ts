import { create, equals } from "@bufbuild/protobuf";
import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import {
  type BackupPlan,
  BackupPlanService,
  type BackupPlanSpec,
  BackupPlanSpecSchema,
} from "../../api/gen/pool/v1/backup_pb.ts";
import { selectorError } from "../../labels/selector.ts";
import { parseSpan, span, words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling, send } from "../action.ts";
import { isWhole } from "../range.ts";
import { started } from "./repository.ts";

export const PERIODS = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;
export const DAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];
/** The range of the API's field. The server enforces the actual limits. */
const KEEP_MAX = 2 ** 32 - 1;

export const specOf = (plan: BackupPlan): BackupPlanSpec => plan.spec ?? create(BackupPlanSpecSchema);

/** The settings of a new plan. Snapshots use the pool's own disks, so fewer are kept. */
export const defaultSpec = (target: string): BackupPlanSpec =>
  create(BackupPlanSpecSchema, {
    target,
    all: true,
    everything: false,
    at: "02:00",
    timezone: Intl.DateTimeFormat().resolvedOptions().timeZone,
    keep: target ? { daily: 14, weekly: 8, monthly: 12 } : { daily: 7 },
    test: target ? "monthly" : "never",
  });

/** Returns the form values of a plan. */
export const draftOf = (name: string, spec: BackupPlanSpec) => ({
  name,
  scope: spec.everything ? "everything" : spec.all ? "all" : "some",
  selector: spec.selector,
  vms: spec.vms.join(" "),
  groups: spec.groups.join(" "),
  volumes: spec.volumes.join(" "),
  except: spec.except.join(" "),
  schedule: spec.everyMs > 0n ? "every" : "at",
  at: spec.at || "02:00",
  days: (spec.days.length > 0 ? spec.days : DAYS).join(" "),
  every: spec.everyMs > 0n ? span(spec.everyMs) : "6h",
  timezone: spec.timezone,
  test: spec.test || "never",
  ...byPeriod(period => String(spec.keep?.[period] || "")),
});
export type Draft = ReturnType<typeof draftOf>;

type Period = (typeof PERIODS)[number];
const byPeriod = <Value>(value: (period: Period) => Value) =>
  Object.fromEntries(PERIODS.map(period => [period, value(period)])) as Record<Period, Value>;

export function fieldErrorsOf(draft: Draft): Partial<Draft> {
  const fieldErrors: Partial<Draft> = {};
  const invalid = draft.scope === "some" && selectorError(draft.selector.trim());
  if (invalid) fieldErrors.selector = invalid;
  if (draft.schedule === "at") {
    if (!/^([01]\d|2[0-3]):[0-5]\d$/.test(draft.at)) fieldErrors.at = "Enter a time, such as 02:00";
    if (!draft.days) fieldErrors.days = "Select at least one day";
  } else if (!parseSpan(draft.every)) fieldErrors.every = "Enter an interval, such as 6h";
  for (const period of PERIODS)
    if (draft[period] && !isWhole(draft[period], { min: 0, max: KEEP_MAX }))
      fieldErrors[period] = "Enter a number";
  return fieldErrors;
}

/** Converts form values to settings, without the fields that the form hides. */
export function parse(
  draft: Draft,
  { target, paused }: Pick<BackupPlanSpec, "target" | "paused">,
): BackupPlanSpec {
  const days = words(draft.days);
  return create(BackupPlanSpecSchema, {
    target,
    paused,
    everything: draft.scope === "everything",
    ...(draft.scope !== "some"
      ? { all: true }
      : { vms: words(draft.vms), groups: words(draft.groups), selector: draft.selector.trim() }),
    except: words(draft.except),
    ...(target && { volumes: words(draft.volumes), test: draft.test }),
    ...(draft.schedule === "at"
      ? { at: draft.at, days: days.length < DAYS.length ? days : [] }
      : { everyMs: BigInt(parseSpan(draft.every) ?? 0) }),
    timezone: draft.timezone.trim(),
    keep: byPeriod(period => Number(draft[period])),
  });
}

export async function add(name: string, spec: BackupPlanSpec, meta: Meta): Promise<ActionResult> {
  await client(BackupPlanService).create({ meta, name, spec });
  return {};
}

/** Returns the names of the fields that differ, as `BackupPlanRequest.fields` has them. */
export function changedFields(before: BackupPlanSpec, after: BackupPlanSpec): string[] {
  const only = (spec: BackupPlanSpec, key: string) =>
    create(BackupPlanSpecSchema, { [key]: spec[key as keyof BackupPlanSpec] });
  return BackupPlanSpecSchema.fields
    .filter(({ localName }) => !equals(BackupPlanSpecSchema, only(before, localName), only(after, localName)))
    .map(field => field.name);
}

/** `spec` is complete, because a host of the previous release ignores `fields`. */
export const setCall = (name: string, spec: BackupPlanSpec, fields: string[]) =>
  callOf(BackupPlanService.method.set, { name, spec, fields });

export const set = (
  name: string,
  spec: BackupPlanSpec,
  fields: string[],
  meta: Meta,
): Promise<ActionResult> => send(setCall(name, spec, fields), meta);

/** The periods for which a plan keeps backups, with their counts. */
export const retentionOf = ({ keep }: BackupPlanSpec): [Period, number][] =>
  PERIODS.flatMap(period => (keep?.[period] ? [[period, keep[period]]] : []));

/** `plan set` keeps omitted settings, so a list that has become empty needs the value `none`. */
const listFlags = (flag: string, values: string[], before: string[] = [], none = ""): string[] =>
  values.length + before.length > 0 ? [flag, values.join() || none] : [];

/** Returns the command that creates a plan, or that changes it if its settings `before` are given. */
export function commandOf(name: string, spec: BackupPlanSpec, before?: BackupPlanSpec): string[] {
  const changed = before && changedFields(before, spec);
  const about = (fields: string[], flags: string[]) =>
    !changed || fields.some(field => changed.includes(field)) ? flags : [];
  const keep = retentionOf(spec).map(rule => rule.join("="));
  return [
    ...["backup", "plan", before ? "set" : "create", name],
    ...about(["target"], spec.target ? ["--target", spec.target] : ["--snapshots"]),
    ...(spec.all
      ? about(["all", "everything"], [spec.everything ? "--everything" : "--all"])
      : [
          ...(before?.all ? ["--no-all"] : []),
          ...about(["vms"], listFlags("--vm", spec.vms, before?.vms)),
          ...about(["groups"], listFlags("--group", spec.groups, before?.groups)),
        ]),
    ...about(["selector"], before && !spec.selector ? ["--no-selector"] : option("-l", spec.selector)),
    ...about(["volumes"], listFlags("--volume", spec.volumes, before?.volumes)),
    ...about(["except"], listFlags("--except", spec.except, before?.except)),
    ...(spec.at
      ? [
          ...about(["at"], ["--at", spec.at]),
          ...about(["days"], listFlags("--days", spec.days, before?.days, "all")),
        ]
      : about(["every_ms"], ["--every", span(spec.everyMs)])),
    ...about(["timezone"], option("--timezone", spec.timezone)),
    ...about(["keep"], ["--keep", keep.join() || "all"]),
    ...about(["test"], option("--test", spec.test)),
  ];
}

const pausing = (name: string, paused: boolean): Action<BackupPlan> => ({
  name,
  call: "BackupPlanService/Set",
  role: "admin",
  disabledReason: () => "",
  run: (plan, meta) => set(plan.name, { ...specOf(plan), paused }, ["paused"], meta),
  command: plan => ["backup", "plan", name.toLowerCase(), plan.name],
});
export const pause = pausing("Pause", true);
export const resume = pausing("Resume", false);

export const runNow: Action<BackupPlan> = {
  name: "Run now",
  call: "BackupPlanService/Run",
  role: "admin",
  disabledReason: ({ selected }) => (selected > 0 ? "" : "The plan selects no VM or volume"),
  run: async ({ name }, meta) => started(await client(BackupPlanService).run({ meta, plan: name })),
  command: ({ name }) => ["backup", "plan", "run", name],
};

export const remove: Action<BackupPlan> = {
  name: "Delete",
  call: "BackupPlanService/Delete",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: ({ name }) => ({
    title: `Delete plan ${name}?`,
    effects: ["Its backups and snapshots are kept until you delete them."],
  }),
  ...calling(({ name }) => callOf(BackupPlanService.method.delete, { plan: name })),
  command: ({ name }) => ["backup", "plan", "delete", name],
};
