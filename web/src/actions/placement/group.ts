import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { faultOf } from "../../api/errors.ts";
import { GROUP_DELAY_S_DEFAULT, GROUP_RULES } from "../../api/gen/limits.ts";
import { type Group, GroupService, VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Task } from "../../api/model.ts";
import { list, words } from "../../ui/format.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";
import { isWhole } from "../range.ts";
import { changesOf } from "../useDraft.ts";

export const RULES: Readonly<Record<string, string>> = {
  apart: "Anti-affinity (separate hosts)",
  "apart-zones": "Anti-affinity (separate zones)",
  together: "Affinity (same host)",
  "on-hosts": "Host affinity (only these hosts)",
  "not-on-hosts": "Host anti-affinity (never these hosts)",
  "in-order": "Start order",
};

export const isAboutHosts = (rule: string): boolean => rule.endsWith("on-hosts");

export const isInOrder = (group: Group): boolean => group.rule === "in-order";

/** Makes the same call for each VM; the pool enforces the order. A VM already in the target state is not an error. */
async function withEach(
  vms: readonly string[],
  meta: Meta,
  isDone: string,
  call: (vm: string, meta: Meta) => Promise<Task>,
): Promise<ActionResult> {
  let last: Task | undefined;
  let failure: unknown;
  for (const [at, vm] of vms.entries()) {
    try {
      // Each VM has its own request ID, so that a retry is idempotent.
      last = await call(vm, { requestId: `${meta.requestId}-${at}` });
    } catch (error) {
      const { reason, isFinal } = faultOf(error);
      if (reason === isDone) continue;
      if (!isFinal) throw error;
      failure ??= error;
    }
  }
  if (failure) throw failure;
  return last ? { task: last.id } : {};
}

const whyEmpty = (group: Group): string => (group.vms.length === 0 ? "The group has no VMs" : "");

export const start: Action<Group> = {
  name: "Start",
  call: "VmService/Start",
  role: "operator",
  disabledReason: whyEmpty,
  confirm: group => ({
    title: `Start group ${group.name}?`,
    effects: [
      `The VMs start in this order: ${list(group.vms, group.vms.length)}.`,
      `Each VM starts when the guest agent of the previous VM responds, or after ${group.delayS} s if that VM has no agent.`,
    ],
  }),
  run: (group, meta) =>
    withEach(group.vms, meta, "VM_ALREADY_PLACED", (vm, each) =>
      client(VmService).start({ meta: each, vm, inTurn: true }),
    ),
  command: group => ["group", "start", group.name],
};

export const stop: Action<Group> = {
  name: "Stop",
  call: "VmService/Stop",
  role: "operator",
  disabledReason: whyEmpty,
  confirm: group => ({
    title: `Stop group ${group.name}?`,
    effects: [`The VMs shut down in this order: ${list(group.vms.toReversed(), group.vms.length)}.`],
  }),
  run: (group, meta) =>
    // Stop in reverse order, so that each VM's predecessors are already stopping.
    withEach(group.vms.toReversed(), meta, "VM_IS_STOPPED", (vm, each) =>
      client(VmService).stop({ meta: each, vm, inTurn: true }),
    ),
  command: group => ["group", "stop", group.name],
};

export const remove: Action<Group> = {
  name: "Delete",
  call: "GroupService/Delete",
  role: "operator",
  disabledReason: () => "",
  confirm: group => ({
    title: `Delete group ${group.name}?`,
    effects: [
      isInOrder(group)
        ? "The VMs are not changed. They will start in any order."
        : "The VMs stay on their hosts. The group's rule no longer applies to them.",
    ],
  }),
  ...calling(group => callOf(GroupService.method.delete, { group: group.name })),
  command: group => ["group", "delete", group.name],
};

/** Form values of a group. Names are separated by spaces or commas. */
export interface NewGroup {
  name: string;
  rule: string;
  vms: string;
  hosts: string;
  /** Start delay in seconds; only for the `in-order` rule. */
  delay: string;
  /** `must`, or `should` for a rule that may be violated if no other host fits. */
  strength: string;
}

export const EMPTY: NewGroup = {
  name: "",
  rule: "apart",
  vms: "",
  hosts: "",
  delay: String(GROUP_DELAY_S_DEFAULT),
  strength: "must",
};

const hostsOf = (group: NewGroup): string[] => (isAboutHosts(group.rule) ? words(group.hosts) : []);
const isOrdered = (group: NewGroup): boolean => group.rule === "in-order";
const isPreferred = (group: NewGroup): boolean => group.strength === "should" && !isOrdered(group);

/** Returns the start delay if it differs from the default, otherwise "". */
const delayOf = (group: NewGroup): string =>
  isOrdered(group) && group.delay !== String(GROUP_DELAY_S_DEFAULT) ? group.delay : "";

/** Returns a validation error for the start delay, or "". */
export const delayError = ({ delay }: NewGroup): string =>
  isWhole(delay, GROUP_RULES.delay_s) ? "" : `Enter whole seconds, at most ${GROUP_RULES.delay_s.max}`;

export async function create(group: NewGroup, meta: Meta): Promise<ActionResult> {
  const { name, rule, vms } = group;
  const delay = delayOf(group);
  await client(GroupService).create({
    meta,
    name,
    rule,
    vms: words(vms),
    hosts: hostsOf(group),
    strength: isPreferred(group) ? "should" : "must",
    ...(delay && { delayS: Number(delay) }),
  });
  return {};
}

export const commandOf = (group: NewGroup): string[] => [
  ...["group", "create", group.name || "NAME", "--rule", group.rule],
  ...(isPreferred(group) ? ["--should"] : []),
  ...words(group.vms).flatMap(vm => ["--vm", vm]),
  ...hostsOf(group).flatMap(host => ["--host", host]),
  ...(delayOf(group) ? ["--delay", `${delayOf(group)}s`] : []),
];

export const draftOf = (group: Group): NewGroup => ({
  name: group.name,
  rule: group.rule,
  vms: group.vms.join(" "),
  hosts: group.hosts.join(" "),
  delay: String(group.delayS || GROUP_DELAY_S_DEFAULT),
  strength: group.strength || "must",
});

/** Returns the changed fields, omitting those that the rule does not use. */
function differences(group: Group, draft: NewGroup): Partial<NewGroup> {
  const { hosts, delay, strength, ...others } = changesOf(draftOf(group), draft);
  return {
    ...others,
    ...(isAboutHosts(draft.rule) && { hosts }),
    ...(isOrdered(draft) ? { delay } : { strength }),
  };
}

export async function change(group: Group, draft: NewGroup, meta: Meta): Promise<ActionResult> {
  const { name, rule, strength, vms, hosts, delay } = differences(group, draft);
  await client(GroupService).set({
    meta,
    group: group.name,
    ...(name !== undefined && { name }),
    ...(rule !== undefined && { rule }),
    ...(strength !== undefined && { strength }),
    ...(vms?.trim() && { vms: { names: words(vms) } }),
    ...(hosts?.trim() && { hosts: { names: words(hosts) } }),
    ...(delay !== undefined && { delayS: Number(delay) }),
  });
  return {};
}

/** Returns the `poolctl` arguments for the changes, or [] if nothing has changed. */
export function changeCommandOf(group: Group, draft: NewGroup): string[] {
  const { name, rule, strength, vms = "", hosts = "", delay } = differences(group, draft);
  const options = [
    ...(name ? ["--name", name] : []),
    ...(rule ? ["--rule", rule] : []),
    ...(strength ? ["--strength", strength] : []),
    ...words(vms).flatMap(vm => ["--vm", vm]),
    ...words(hosts).flatMap(host => ["--host", host]),
    ...(delay ? ["--delay", `${delay}s`] : []),
  ];
  return options.length > 0 ? ["group", "set", group.name, ...options] : [];
}
