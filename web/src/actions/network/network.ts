import { callOf } from "../../api/call.ts";
import { NETWORK_RULES } from "../../api/gen/limits.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import type { Network } from "../../api/model.ts";
import { whyForeign } from "../../display.ts";
import { words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling, send } from "../action.ts";
import { enterWhole, isWhole } from "../range.ts";
import {
  type PrivateDraft,
  privateDraftOf,
  privateErrorsOf,
  privateFlagsOf,
  privateRequestOf,
} from "./private.ts";

export const remove: Action<Network> = {
  name: "Delete",
  call: "NetworkService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: whyForeign,
  confirm: network => ({
    title: `Delete network ${network.name}?`,
    effects: ["The hosts' own interfaces and bridges are not changed."],
    typed: network.name,
  }),
  ...calling(network => callOf(NetworkService.method.delete, { network: network.name })),
  command: network => ["net", "delete", network.name],
};

export type Kind = "private" | "nat" | "bridge" | "vlan";

/** Form values for a new network. */
export interface NewNetwork extends PrivateDraft, Pick<Draft, "range" | "excluded" | "ipv6"> {
  name: string;
  kind: Kind;
  bridge: string;
  uplink: string;
  vlan: string;
  subnet: string;
  gateway: string;
  dns: string;
  /** NAT only: host addresses and other blocked addresses that guests may reach. */
  open: string;
}

/** Whether a network of this kind is part of a LAN. */
export const hasLink = (kind: string): boolean => kind === "bridge" || kind === "vlan";

const isSet = (network: NewNetwork, kind: Kind): boolean => network.kind === kind;

const openOf = (network: NewNetwork): string[] => (isSet(network, "nat") ? words(network.open) : []);

/** Resets the fields that the form hides. */
const visible = (network: NewNetwork): NewNetwork => ({
  ...network,
  ...(!network.subnet && { gateway: "", dns: "", range: "", excluded: "" }),
  ...(network.kind === "nat" && { ipv6: "lan" }),
  ...(network.kind === "private" && { gateway: "", dns: network.dns, ipv6: "" }),
});

export function createCall(draft: NewNetwork) {
  const network = visible(draft);
  const { name, subnet, gateway, range, ipv6 } = network;
  return callOf(NetworkService.method.create, {
    name,
    nat: isSet(network, "nat"),
    bridge: isSet(network, "bridge") ? network.bridge : "",
    uplink: isSet(network, "vlan") ? network.uplink : "",
    vlan: isSet(network, "vlan") ? Number(network.vlan) : 0,
    subnet,
    gateway: isSet(network, "nat") ? "" : gateway,
    dns: words(network.dns),
    open: openOf(network),
    range,
    excluded: words(network.excluded),
    ipv6,
    ...(isSet(network, "private") && privateRequestOf(network)),
  });
}

export const create = (draft: NewNetwork, meta: Meta): Promise<ActionResult> => send(createCall(draft), meta);

export function commandOf(draft: NewNetwork): string[] {
  const network = visible(draft);
  const link = {
    private: ["--private", ...words(network.subnet), ...privateFlagsOf(network)],
    nat: ["--nat", network.subnet || "SUBNET"],
    bridge: ["--bridge", network.bridge || "BRIDGE"],
    vlan: ["--vlan", network.vlan || "ID", "--uplink", network.uplink || "INTERFACE"],
  }[network.kind];
  const isOwn = hasLink(network.kind) && network.subnet;
  return [
    "net",
    "create",
    network.name || "NAME",
    ...link,
    ...(isOwn ? ["--subnet", network.subnet] : []),
    ...(isOwn && network.gateway ? ["--gateway", network.gateway] : []),
    ...words(network.dns).flatMap(server => ["--dns", server]),
    ...openOf(network).flatMap(range => ["--open", range]),
    ...option("--range", network.range),
    ...words(network.excluded).flatMap(range => ["--exclude", range]),
    ...(network.ipv6 === "off" ? ["--ipv6", "off"] : []),
  ];
}

/** Form values for editing a network. An empty string clears a setting. */
export interface Draft extends PrivateDraft {
  name: string;
  /** A `Kind`. Fields that belong to other kinds are empty. */
  kind: string;
  bridge: string;
  uplink: string;
  vlan: string;
  /** `lan` to use the LAN's router advertisements, or `off`. */
  ipv6: string;
  subnet: string;
  gateway: string;
  dns: string;
  /** Range from which VMs get their addresses. */
  range: string;
  /** Addresses that are never assigned to VMs. */
  excluded: string;
  /** As in `NewNetwork`; `ALL_OPEN` for a NAT network without guest isolation. */
  open: string;
}

export const ALL_OPEN = "all";

export const draftOf = (network: Network): Draft => ({
  ...privateDraftOf(network),
  name: network.name,
  kind: network.kind,
  bridge: network.bridge,
  uplink: network.uplink,
  vlan: network.vlan > 0 ? String(network.vlan) : "",
  ipv6: network.ipv6 || "lan",
  subnet: network.subnet,
  gateway: network.gateway,
  dns: network.dns.join(" "),
  range: network.range,
  excluded: network.excluded.join(" "),
  open: network.kind === "nat" && !network.isolated ? ALL_OPEN : network.open.join(" "),
});

/** Returns validation errors by field. The server validates the other fields. */
export function fieldErrorsOf(_: Partial<Draft>, draft: Draft): Partial<Draft> {
  const { name, kind, bridge, uplink, vlan } = draft;
  const fieldErrors: Partial<Draft> = kind === "private" ? privateErrorsOf(draft) : {};
  if (!name) fieldErrors.name = "Enter a name";
  if (kind === "bridge" && !bridge)
    fieldErrors.bridge = "Enter a bridge that exists on every host, such as br0";
  if (kind === "vlan" && !uplink)
    fieldErrors.uplink = "Enter an interface that exists on every host, such as eth1";
  if (kind === "vlan" && !isWhole(vlan, NETWORK_RULES.vlan))
    fieldErrors.vlan = enterWhole(NETWORK_RULES.vlan);
  return fieldErrors;
}

type Common = Omit<Draft, "kind" | keyof PrivateDraft>;

/** Returns the changed fields that apply to the network's kind. The server infers the kind from them. */
function differences(network: Network, changes: Partial<Draft>): Partial<Common> {
  const { kind = network.kind, bridge, uplink, vlan, open, ...others } = changes;
  const applies = (key: string) => kind !== "private" || key !== "ipv6";
  return {
    ...Object.fromEntries(Object.entries(others).filter(([key]) => key in OPTIONS && applies(key))),
    ...(kind === "nat" && open !== undefined && { open }),
    ...(kind === "bridge" && bridge !== undefined && { bridge }),
    ...(kind === "vlan" && uplink !== undefined && { uplink }),
    ...(kind === "vlan" && vlan !== undefined && { vlan }),
  };
}

/** Returns a private network's values after and before the changes, or nothing for another kind. */
function privateDrafts(network: Network, changes: Partial<Draft>): [Draft, Draft] | undefined {
  const before = draftOf(network);
  const after = { ...before, ...changes };
  return after.kind === "private" ? [after, before] : undefined;
}

export function setCall(network: Network, changes: Partial<Draft>) {
  const { dns, excluded, open, vlan, ...rest } = differences(network, changes);
  const drafts = privateDrafts(network, changes);
  return callOf(NetworkService.method.set, {
    network: network.name,
    ...rest,
    ...(drafts && privateRequestOf(...drafts)),
    ...(vlan !== undefined && { vlan: Number(vlan) }),
    ...(dns !== undefined && { dns: { servers: words(dns) } }),
    ...(open !== undefined && { open: { ranges: words(open) } }),
    ...(excluded !== undefined && { excluded: { ranges: words(excluded) } }),
  });
}

export const set = (network: Network, changes: Partial<Draft>, meta: Meta): Promise<ActionResult> =>
  send(setCall(network, changes), meta);

const OPTIONS: Record<keyof Common, string> = {
  name: "--name",
  bridge: "--bridge",
  uplink: "--uplink",
  vlan: "--vlan",
  ipv6: "--ipv6",
  subnet: "--subnet",
  gateway: "--gateway",
  dns: "--dns",
  range: "--range",
  excluded: "--exclude",
  open: "--open",
};

export function setCommandOf(network: Network, changes: Partial<Draft>): string[] {
  const sent = differences(network, changes);
  const keys = Object.keys(sent) as (keyof typeof sent)[];
  const values = (key: keyof typeof sent) => words(sent[key] || "none").flatMap(word => [OPTIONS[key], word]);
  const drafts = privateDrafts(network, changes);
  return [
    ...["net", "set", network.name],
    ...(changes.kind === "private" ? ["--private"] : []),
    ...keys.flatMap(values),
    ...(drafts ? privateFlagsOf(...drafts) : []),
  ];
}
