import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type Firewall, FirewallService } from "../../api/gen/pool/v1/firewall_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import { whyForeign } from "../../display.ts";
import { selectorError } from "../../labels/selector.ts";
import { lines, words } from "../../ui/format.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling, send } from "../action.ts";
import { mergeList } from "../useDraft.ts";

/** Returns the form values of a rule set, with one rule per line. */
export const draftOf = (firewall?: Firewall) => ({
  name: firewall?.name ?? "",
  inbound: firewall?.inbound.join("\n") ?? "",
  outbound: firewall?.outbound.join("\n") ?? "",
  selector: firewall?.selector ?? "",
});

export type Draft = ReturnType<typeof draftOf>;

/** Returns validation errors by field. The server validates the rules. */
export const fieldErrorsOf = ({ selector }: Partial<Draft>): Partial<Draft> =>
  selector && selectorError(selector) ? { selector: selectorError(selector) } : {};

export async function create(draft: Draft, meta: Meta): Promise<ActionResult> {
  await client(FirewallService).create({
    meta,
    ...draft,
    inbound: lines(draft.inbound),
    outbound: lines(draft.outbound),
  });
  return {};
}

/** `before` is the rule set that the user has edited, and `current` its newest known state. */
export function setCall(before: Firewall, changes: Partial<Draft>, current: Firewall) {
  const rules = (key: "inbound" | "outbound") => {
    const text = changes[key];
    return text === undefined ? undefined : { rules: mergeList(before[key], lines(text), current[key]) };
  };
  return callOf(FirewallService.method.set, {
    name: before.name,
    inbound: rules("inbound"),
    outbound: rules("outbound"),
    selector: changes.selector,
  });
}

export async function set(before: Firewall, changes: Partial<Draft>, meta: Meta): Promise<ActionResult> {
  const { firewalls } = await client(FirewallService).list({});
  return send(setCall(before, changes, firewalls.find(each => each.name === before.name) ?? before), meta);
}

export function commandOf(verb: "create" | "set", name: string, changes: Partial<Draft>): string[] {
  const flags = (flag: string, text?: string) =>
    text === undefined ? [] : lines(text.trim() || "none").flatMap(line => [flag, line]);
  return [
    ...["firewall", verb, name || "NAME"],
    ...flags("--in", changes.inbound),
    ...flags("--out", changes.outbound),
    ...flags("--selector", changes.selector),
  ];
}

export const remove: Action<Firewall> = {
  name: "Delete",
  call: "FirewallService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: whyForeign,
  confirm: ({ name }) => ({
    title: `Delete rule set ${name}?`,
    effects: [],
    typed: name,
  }),
  ...calling(({ name }) => callOf(FirewallService.method.delete, { name })),
  command: ({ name }) => ["firewall", "delete", name],
};

/** Changes the rule sets that a VM has by name, from those in `before` to those in `names`. */
export async function attach(vm: string, before: string, names: string, meta: Meta): Promise<ActionResult> {
  const current = (await client(VmService).show({ ref: vm })).spec?.firewall?.names ?? [];
  const firewall = { names: mergeList(words(before), words(names), current) };
  await client(VmService).set({ meta, vm, spec: { firewall } });
  return {};
}

export const attachCommandOf = (vm: string, names: string): string[] => [
  "vm",
  "set",
  vm,
  "--firewall",
  words(names).join() || "none",
];

export const explainCommandOf = ({
  from,
  to,
  service,
}: Record<"from" | "to" | "service", string>): string[] => [
  "firewall",
  "explain",
  from || "FROM",
  to || "TO",
  service || "SERVICE",
];
