import { create } from "@bufbuild/protobuf";
import { callOf } from "../../api/call.ts";
import { type Nic, NicOptionsSchema } from "../../api/gen/pool/v1/network_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import { exactRate, parseRate, words } from "../../ui/format.ts";
import type { ActionResult, Meta } from "../action.ts";
import { send } from "../action.ts";
import { macErrorOf } from "../vm/create.ts";

/** Returns the form values of a NIC, by the names of the options of `--nic`. */
export const draftOf = ({ network, mac, ip, options = create(NicOptionsSchema) }: Nic) => ({
  net: network,
  mac,
  /** `auto`, `manual` or a fixed address. */
  ip: options.manualIp ? "manual" : options.fixedIp ? ip.replace(/\/.*/, "") : "auto",
  also: options.also.join(" "),
  alias: options.aliases.join(" "),
  forward: options.forwards.join(" "),
  rate: options.rateBytesPerS ? exactRate(options.rateBytesPerS) : "",
  vlans: options.vlans.join(" "),
  allow: options.allow.join(" "),
  guard: options.guardOff ? "off" : "on",
});

export type Draft = ReturnType<typeof draftOf>;

/** Returns the NIC with only the options that the pool keeps when its network changes. */
export const onOtherNetwork = (nic: Nic): Nic => ({
  ...nic,
  ip: "",
  options: create(NicOptionsSchema, {
    manualIp: nic.options?.manualIp,
    rateBytesPerS: nic.options?.rateBytesPerS,
  }),
});

export const isFixed = (ip: string): boolean => ip !== "auto" && ip !== "manual";

/** Also accepts KiB, since a NIC's limit may be below the MiB to which `parseRate` rounds. */
function rateOf(text: string): bigint {
  const kib = /^\s*(\d{1,9})\s*KiB(\/s)?\s*$/i.exec(text)?.[1];
  return kib ? BigInt(kib) << 10n : (parseRate(text) ?? 0n);
}

/** Returns validation errors by field. The server validates the lists. */
export const fieldErrorsOf = ({ mac, ip, rate }: Partial<Draft>): Partial<Draft> => ({
  ...(mac === "" && { mac: "Enter a MAC address" }),
  ...(mac && macErrorOf(mac) && { mac: macErrorOf(mac) }),
  ...(ip === "" && { ip: "Enter an address" }),
  ...(rate && !rateOf(rate) && { rate: "Enter a rate, such as 100 MiB/s" }),
});

/** Names only the changed options, so that an operator can edit a NIC that has an admin's options. */
export function changeOf(
  nic: string,
  { net, mac, ip, also, alias, forward, rate, vlans, allow, guard }: Partial<Draft>,
) {
  const options = {
    ...(ip && { manualIp: ip === "manual" }),
    ...(ip && ip !== "manual" && { fixedIp: isFixed(ip) }),
    ...(also !== undefined && { also: words(also) }),
    ...(alias !== undefined && { aliases: words(alias) }),
    ...(forward !== undefined && { forwards: words(forward) }),
    ...(rate !== undefined && { rateBytesPerS: rateOf(rate) }),
    ...(vlans !== undefined && { vlans: words(vlans) }),
    ...(allow !== undefined && { allow: words(allow) }),
    ...(guard && { guardOff: guard === "off" }),
  };
  const fields = NicOptionsSchema.fields.filter(each => each.localName in options).map(each => each.name);
  // Options without `fields` would replace all of them.
  return {
    nic,
    network: net,
    mac,
    ip: ip && isFixed(ip) ? ip.trim() : "",
    ...(fields.length > 0 && { options, fields }),
  };
}

export const setCall = (vm: string, nic: string, changes: Partial<Draft>) =>
  callOf(VmService.method.set, { vm, changeNics: [changeOf(nic, changes)] });

export const set = (vm: string, nic: string, changes: Partial<Draft>, meta: Meta): Promise<ActionResult> =>
  send(setCall(vm, nic, changes), meta);

export function commandOf(vm: string, nic: string, changes: Partial<Draft>): string[] {
  const options = Object.entries(changes).map(([key, text]) => {
    if (key === "rate" && text) {
      const kib = rateOf(text) >> 10n;
      return kib % 1024n ? `rate=${kib}KiB` : `rate=${kib >> 10n}MiB`;
    }
    return `${key}=${words(text).join(key === "alias" || key === "forward" ? `,${key}=` : ",") || "none"}`;
  });
  return ["vm", "set", vm, "--nic", [nic, ...options].join()];
}
