import { client } from "../api/client.ts";
import { type Host, HostService, type JoinToken } from "../api/gen/pool/v1/pool_pb.ts";
import { isOffForMaintenance, isUp } from "../words.ts";
import type { Action, Meta } from "./action.ts";

const whyDown = (host: Host): string => (isUp(host) ? "" : `${host.name} is ${host.state}`);

export const cordon: Action<Host> = {
  name: "Cordon",
  call: "HostService/Cordon",
  role: "operator",
  refuses: host =>
    whyDown(host) || (host.duty === "active" || !host.duty ? "" : `${host.name} is ${host.duty}`),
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
  refuses: host => (host.duty === "cordoned" ? "" : `${host.name} is not cordoned`),
  run: async (host, meta) => {
    await client(HostService).uncordon({ meta, host: host.name });
    return {};
  },
  command: host => ["host", "uncordon", host.name],
};

export const restore: Action<Host> = {
  name: "Back to service",
  call: "HostService/Restore",
  role: "operator",
  refuses: host =>
    (isOffForMaintenance(host) ? `Switch ${host.name} on first` : whyDown(host)) ||
    (host.duty === "maintenance" || host.duty === "draining" ? "" : `${host.name} is in service`),
  confirm: host => ({
    title: `Bring ${host.name} back to service?`,
    effects: ["It takes VMs again, and those that its drain moved away come back, live."],
  }),
  run: async (host, meta) => ({ task: (await client(HostService).restore({ meta, host: host.name })).id }),
  command: host => ["host", "restore", host.name],
};

/** `partial`: some VMs have to stay, and the user knows which. */
export const drain = (partial: boolean): Action<Host> => ({
  name: partial ? "Move the others" : "Drain",
  call: "HostService/Drain",
  role: "operator",
  refuses: host => whyDown(host) || (host.duty === "draining" ? `${host.name} is being emptied already` : ""),
  run: async (host, meta) => ({
    task: (await client(HostService).drain({ meta, host: host.name, partial })).id,
  }),
  command: host => ["host", "drain", host.name, ...(partial ? ["--partial"] : [])],
});

export const CHECK_POWER =
  "Go to the host and make sure that it has no power: otherwise such a VM could run twice.";

export const confirmDead: Action<Host> = {
  name: "Declare it off",
  call: "HostService/ConfirmDead",
  role: "operator",
  isHarmful: true,
  refuses: host =>
    host.state !== "lost" ? `${host.name} answers` : host.vms.length === 0 ? `${host.name} has no VMs` : "",
  confirm: host => ({
    title: `Is ${host.name} off?`,
    effects: [
      "You can then start its VMs without automatic restart on other hosts. They don't start by themselves.",
      CHECK_POWER,
    ],
    typed: host.name,
  }),
  run: async (host, meta) => {
    await client(HostService).confirmDead({ meta, host: host.name });
    return {};
  },
  command: host => ["host", "confirm-dead", host.name],
};

/** `fewerCopies`: the user knows that volumes then have fewer replicas than wanted. */
const retiring = (fewerCopies: boolean): Action<Host> => ({
  name: "Remove from the pool",
  call: "HostService/Retire",
  role: "admin",
  isHarmful: true,
  refuses: whyDown,
  confirm: host => ({
    title: `Remove ${host.name} from the pool?`,
    effects: [
      "Its VMs move away, live, and its replicas are copied to other hosts.",
      "No volume has fewer copies in between. When nothing is left on the host, it leaves the pool.",
    ],
    typed: host.name,
  }),
  run: async (host, meta) => ({
    task: (await client(HostService).retire({ meta, host: host.name, fewerCopies })).id,
  }),
  command: host => ["host", "remove", host.name, ...(fewerCopies ? ["--fewer-copies"] : [])],
});

export const retire: Action<Host> = {
  ...retiring(false),
  overrule: {
    reason: "COPIES_WOULD_BE_FEWER",
    label: "Go on, although volumes will have fewer replicas than wanted",
    by: retiring(true),
  },
};

export const forget: Action<Host> = {
  name: "Remove it for good",
  call: "HostService/Leave",
  role: "admin",
  isHarmful: true,
  // A host that has joined and never served is removed in the same way.
  refuses: host => (isUp(host) ? `${host.name} answers` : ""),
  confirm: host => ({
    title: `Remove ${host.name} for good?`,
    effects: [
      "The pool makes new replicas on other hosts at once.",
      "The host can't come back with what it stores: it would have to join as a new one.",
    ],
    typed: host.name,
  }),
  run: async (host, meta) => {
    await client(HostService).leave({ meta, host: host.name, force: true });
    return { path: "/" };
  },
  command: host => ["host", "forget", host.name],
};

export function actionsFor(host: Host): Action<Host>[] {
  const all = [cordon, uncordon, restore, retire, confirmDead, forget];
  return all.filter(action => !action.refuses(host));
}

/** Resolves with the token with which one more host joins. */
export const createJoinToken = (meta: Meta): Promise<JoinToken> =>
  client(HostService).createJoinToken({ meta });

/** Resolves with the token with which the host gets another key. */
export const rekey = (host: string, meta: Meta): Promise<JoinToken> =>
  client(HostService).rekey({ meta, host });

export const rekeyCommandOf = (host: string): string[] => ["host", "rekey", host];

export const revokeToken: Action<JoinToken> = {
  name: "Revoke",
  call: "HostService/RevokeJoinToken",
  role: "admin",
  isHarmful: true,
  refuses: () => "",
  confirm: token => ({
    title: `Revoke token-${token.id}?`,
    effects: ["No host can join with it any more. Those that have joined stay."],
  }),
  run: async (token, meta) => {
    await client(HostService).revokeJoinToken({ meta, id: token.id });
    return {};
  },
  command: token => ["host", "token", "revoke", `token-${token.id}`],
};
