import { client } from "../../api/client.ts";
import { type Firewall, FirewallService } from "../../api/gen/pool/v1/firewall_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import { selectorError } from "../../labels/selector.ts";
import { lines, list, words } from "../../ui/format.ts";
import type { Action, ActionResult, Meta } from "../action.ts";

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

export async function set(
  name: string,
  { inbound, outbound, selector }: Partial<Draft>,
  meta: Meta,
): Promise<ActionResult> {
  const rules = (text?: string) => (text === undefined ? undefined : { rules: lines(text) });
  await client(FirewallService).set({
    meta,
    name,
    inbound: rules(inbound),
    outbound: rules(outbound),
    selector,
  });
  return {};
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
  disabledReason: ({ vms }) => (vms.length > 0 ? `In use by ${list(vms, 3)}` : ""),
  confirm: ({ name }) => ({
    title: `Delete rule set ${name}?`,
    effects: ["No VM has this rule set."],
    typed: name,
  }),
  run: async ({ name }, meta) => {
    await client(FirewallService).delete({ meta, name });
    return {};
  },
  command: ({ name }) => ["firewall", "delete", name],
};

/** Replaces the rule sets that a VM has by name. */
export async function attach(vm: string, names: string, meta: Meta): Promise<ActionResult> {
  await client(VmService).set({ meta, vm, spec: { firewall: { names: words(names) } } });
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
