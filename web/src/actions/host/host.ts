import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { HostService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Host, JoinToken } from "../../api/model.ts";
import { isOffForMaintenance, isUp } from "../../display.ts";
import type { Action, Meta } from "../action.ts";
import { begun, calling } from "../action.ts";

const whyDown = (host: Host): string => (isUp(host) ? "" : `${host.name} is not up`);

export const cordon: Action<Host> = {
  name: "Cordon",
  call: "HostService/Cordon",
  role: "operator",
  disabledReason: host =>
    whyDown(host) ||
    (host.duty === "active" || !host.duty ? "" : `${host.name} is already cordoned or drained`),
  run: async (host, meta) => {
    await client(HostService).cordon({ meta, host: host.name });
    return {};
  },
  command: host => ["host", "cordon", host.name],
};

export const uncordon: Action<Host> = {
  name: "Uncordon",
  call: "HostService/Uncordon",
  role: "operator",
  disabledReason: host => (host.duty === "cordoned" ? "" : `${host.name} is not cordoned`),
  run: async (host, meta) => {
    await client(HostService).uncordon({ meta, host: host.name });
    return {};
  },
  command: host => ["host", "uncordon", host.name],
};

export const restore: Action<Host> = {
  name: "Exit maintenance",
  call: "HostService/Restore",
  role: "operator",
  disabledReason: host =>
    (isOffForMaintenance(host) ? `Power on ${host.name} first` : whyDown(host)) ||
    (host.duty === "maintenance" || host.duty === "draining" ? "" : `${host.name} is not in maintenance`),
  confirm: host => ({
    title: `Take ${host.name} out of maintenance?`,
    effects: ["The host accepts VMs again, and the VMs that were drained from it are live-migrated back."],
  }),
  run: async (host, meta) => ({ task: (await client(HostService).restore({ meta, host: host.name })).id }),
  command: host => ["host", "restore", host.name],
};

/** `partial`: the user accepts that some VMs cannot migrate. */
export const drain = (partial: boolean): Action<Host> => ({
  name: partial ? "Migrate other VMs" : "Drain",
  call: "HostService/Drain",
  role: "operator",
  disabledReason: host =>
    whyDown(host) || (host.duty === "draining" ? `${host.name} is already draining` : ""),
  run: async (host, meta) => ({
    task: (await client(HostService).drain({ meta, host: host.name, partial })).id,
  }),
  command: host => ["host", "drain", host.name, ...(partial ? ["--partial"] : [])],
});

export const CHECK_POWER =
  "Make sure that the host is powered off. Otherwise a VM could run on two hosts at once.";

export const confirmDead: Action<Host> = {
  name: "Confirm dead",
  call: "HostService/ConfirmDead",
  role: "operator",
  isDestructive: true,
  disabledReason: host =>
    host.state !== "lost"
      ? `${host.name} is responding`
      : host.vms.length === 0
        ? `${host.name} has no VMs`
        : "",
  confirm: host => ({
    title: `Confirm that ${host.name} is dead?`,
    effects: [
      "You can then start its VMs that have no automatic restart on other hosts. They do not start automatically.",
      "If it failed while HA was disarmed, its other VMs restart elsewhere once HA is armed.",
      CHECK_POWER,
    ],
    typed: host.name,
  }),
  ...calling(host => callOf(HostService.method.confirmDead, { host: host.name })),
  command: host => ["host", "confirm-dead", host.name],
};

/** `fewerCopies`: the user accepts that volumes will have fewer replicas than configured. */
const retiring = (fewerCopies: boolean): Action<Host> => ({
  name: "Remove host",
  call: "HostService/Retire",
  role: "admin",
  isDestructive: true,
  disabledReason: whyDown,
  confirm: host => ({
    title: `Remove ${host.name} from the pool?`,
    effects: [
      "The host's VMs are live-migrated, and its replicas are copied to other hosts.",
      "The host leaves the pool when it is empty.",
    ],
    typed: host.name,
  }),
  ...calling(host => callOf(HostService.method.retire, { host: host.name, fewerCopies }), begun),
  command: host => ["host", "remove", host.name, ...(fewerCopies ? ["--fewer-copies"] : [])],
});

export const retire: Action<Host> = {
  ...retiring(false),
  alternative: {
    reason: "COPIES_WOULD_BE_FEWER",
    label: "Continue even though volumes will have fewer replicas than configured",
    by: retiring(true),
  },
};

export const forget: Action<Host> = {
  name: "Forget host",
  call: "HostService/Leave",
  role: "admin",
  isDestructive: true,
  // This also applies to a host that joined but never came up.
  disabledReason: host => (isUp(host) ? `${host.name} is responding` : ""),
  confirm: host => ({
    title: `Forget ${host.name} permanently?`,
    effects: [
      "The host's replicas are rebuilt on other hosts immediately.",
      "The host cannot return with its data. It must join again as a new host.",
    ],
    typed: host.name,
  }),
  ...calling(
    host => callOf(HostService.method.leave, { host: host.name, force: true }),
    () => ({ path: "/" }),
  ),
  command: host => ["host", "forget", host.name],
};

export function actionsFor(host: Host): Action<Host>[] {
  const all = [cordon, uncordon, restore, retire, confirmDead, forget];
  return all.filter(action => !action.disabledReason(host));
}

/** Resolves with a join token for one new host. */
export const createJoinToken = (meta: Meta): Promise<JoinToken> =>
  client(HostService).createJoinToken({ meta });

/** Resolves with the token that lets the host replace its key. */
export const rekey = (host: string, meta: Meta): Promise<JoinToken> =>
  client(HostService).rekey({ meta, host });

export const rekeyCommandOf = (host: string): string[] => ["host", "rekey", host];

export const revokeToken: Action<JoinToken> = {
  name: "Revoke",
  call: "HostService/RevokeJoinToken",
  role: "admin",
  isDestructive: true,
  disabledReason: () => "",
  confirm: token => ({
    title: `Revoke token-${token.id}?`,
    effects: ["The token can no longer be used to join. Hosts that have already joined are not affected."],
  }),
  ...calling(token => callOf(HostService.method.revokeJoinToken, { id: token.id })),
  command: token => ["host", "token", "revoke", `token-${token.id}`],
};
