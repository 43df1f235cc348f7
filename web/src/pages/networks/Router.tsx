import { isLan } from "../../actions/network/private.ts";
import type { Network } from "../../api/model.ts";
import { Glyph } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";

/** The list items that describe a private network's router. */
export function Router({ network: { router, exit, routerHost, ipv6Prefix } }: { network: Network }) {
  if (!router) return null;
  const { host, state, address, problem, ipv6NextHop } = router;
  const parts = [
    `Router ${state}${host && ` on ${host}`}`,
    routerHost && `prefers ${routerHost}`,
    exit === "none" ? "no exit" : `exit through ${isLan(exit) ? exit : "its host"}`,
    address && `outside address ${address}`,
  ];
  return (
    <>
      <li>
        <Glyph tone={state === "down" ? "bad" : problem ? "warn" : state === "running" ? "ok" : "move"} />{" "}
        <Text>{parts.filter(Boolean).join(", ") + (problem && `: ${problem}`)}</Text>
      </li>
      {ipv6Prefix && (
        <li>
          IPv6 prefix <Text>{ipv6Prefix + (ipv6NextHop && `, to be routed to ${ipv6NextHop}`)}</Text>
        </li>
      )}
    </>
  );
}
