import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import type { PortForward } from "../../api/gen/pool/v1/network_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Action, ActionResult, Meta } from "../action.ts";
import { calling } from "../action.ts";

export const hasForwards = (kind?: string): boolean => kind === "private" || kind === "nat";

/** Whether the text is `PORT`, `PORT:GUEST_PORT` or `FIRST-LAST`. */
export function isPortMapping(text: string): boolean {
  const [, first, separator, second = first] = /^(\d+)(?:([:-])(\d+))?$/.exec(text) ?? [];
  const isPort = (port?: string) => Number(port) >= 1 && Number(port) <= 65535;
  return isPort(first) && isPort(second) && (separator !== "-" || Number(first) <= Number(second));
}

/** Converts a published port such as `5353:53/udp` to a forward. Returns "" for invalid input. */
export function forwardOfPublished(text: string): string {
  const [, ports = "", protocol = "tcp"] = /^([^/]+)(?:\/(tcp|udp))?$/.exec(text) ?? [];
  return isPortMapping(ports) ? `${protocol}/${ports}` : "";
}

export interface NewForward {
  network: string;
  vm: string;
  protocol: string;
  ports: string;
  /** Empty to keep the outside ports. */
  guestPort: string;
}

const withPort = (text: string, port: string): string => (port ? `${text}:${port}` : text);

export const portsErrorOf = ({ ports, guestPort }: NewForward): string =>
  !ports.includes(":") && isPortMapping(withPort(ports, guestPort))
    ? ""
    : "Enter ports from 1 to 65535. A range, such as 5000-5009, takes no guest port";

export async function add(
  { network, vm, protocol, ports, guestPort }: NewForward,
  meta: Meta,
): Promise<ActionResult> {
  const addForwards = [withPort(`${protocol}/${ports}`, guestPort)];
  await client(VmService).set({ meta, vm, changeNics: [{ nic: network, addForwards }] });
  return {};
}

export const commandOf = ({ network, vm, protocol, ports, guestPort }: NewForward): string[] => [
  ...["net", "forward", "add", network, `${protocol}/${ports || "PORT"}`],
  ...["--to", withPort(vm || "VM", guestPort)],
];

export const outsideOf = ({ ports }: PortForward): string => ports.replace(/:.*/, "");

export const remove: Action<{ network: string; forward: PortForward }> = {
  name: "Remove",
  call: "VmService/Set",
  role: "operator",
  disabledReason: () => "",
  confirm: ({ forward }) => ({
    title: `Remove forward ${outsideOf(forward)}?`,
    effects: [`Clients can no longer reach ${forward.vm} through it.`],
  }),
  ...calling(({ forward }) =>
    callOf(VmService.method.set, {
      vm: forward.vm,
      changeNics: [{ nic: forward.mac, removeForwards: [outsideOf(forward)] }],
    }),
  ),
  command: ({ network, forward }) => ["net", "forward", "remove", network, outsideOf(forward)],
};
