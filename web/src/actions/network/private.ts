import type { Network } from "../../api/model.ts";
import { option } from "../../ui/shell.ts";

/** Default form values for the settings that only a private network has. */
export const PRIVATE_DEFAULTS = {
  /** `encrypted` or `plain`. */
  encryption: "encrypted",
  /** `host`, `none` or the name of a network. */
  exit: "host",
  exitIp: "",
  exitGateway: "",
  routerHost: "",
  /** `off`, `ula` or `routed`. */
  ipv6Mode: "off",
  ipv6Prefix: "",
};

export type PrivateDraft = typeof PRIVATE_DEFAULTS;

export const isLan = (exit: string): boolean => exit !== "host" && exit !== "none";

export function privateDraftOf(network: Network): PrivateDraft {
  if (network.kind !== "private") return PRIVATE_DEFAULTS;
  const { exit, exitIp, exitGateway, routerHost, ipv6 } = network;
  return {
    encryption: network.plain ? "plain" : "encrypted",
    exit,
    exitIp,
    exitGateway,
    routerHost,
    ipv6Mode: ipv6,
    ipv6Prefix: ipv6 === "routed" ? network.ipv6Prefix : "",
  };
}

export function privateErrorsOf({ ipv6Mode, ipv6Prefix, exit }: PrivateDraft): Partial<PrivateDraft> {
  if (ipv6Mode !== "routed") return {};
  if (!isLan(exit)) return { ipv6Prefix: "A routed prefix needs an exit to a bridge or VLAN network" };
  return ipv6Prefix.endsWith("/64") ? {} : { ipv6Prefix: "Enter a /64, such as 2001:db8:1::/64" };
}

/** Returns the request's fields for the differences from `before`. An exit is always sent with its addresses. */
export function privateRequestOf(draft: PrivateDraft, before = PRIVATE_DEFAULTS) {
  const differs = (...keys: (keyof PrivateDraft)[]) => keys.some(key => draft[key] !== before[key]);
  const { exit, exitIp, exitGateway, routerHost, ipv6Mode, ipv6Prefix } = draft;
  const isRouted = ipv6Mode === "routed";
  return {
    ...(!isRouted && differs("ipv6Mode") && { ipv6: ipv6Mode }),
    private: {
      ...(differs("encryption") && { plain: draft.encryption === "plain" }),
      ...(differs("exit", "exitIp", "exitGateway") && { exit, ...(isLan(exit) && { exitIp, exitGateway }) }),
      ...(differs("routerHost") && { routerHost }),
      ...(isRouted && differs("ipv6Mode", "ipv6Prefix") && { ipv6Prefix }),
    },
  };
}

export function privateFlagsOf(draft: PrivateDraft, before = PRIVATE_DEFAULTS): string[] {
  const { ipv6 = "", private: settings } = privateRequestOf(draft, before);
  const { plain, exit, exitIp, exitGateway, routerHost, ipv6Prefix = "" } = settings;
  const parts = [exit, exitIp && `ip=${exitIp}`, exitGateway && `gateway=${exitGateway}`];
  return [
    ...(plain === undefined ? [] : [`--${draft.encryption}`]),
    ...option("--exit", parts.filter(Boolean).join()),
    ...(routerHost === undefined ? [] : ["--router-host", routerHost || "none"]),
    ...option("--ipv6", ipv6),
    ...option("--ipv6-prefix", ipv6Prefix),
  ];
}
