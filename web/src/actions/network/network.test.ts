import { expect, test } from "vitest";
import { forwardOfPublished } from "./forward.ts";
import { changeOf, fieldErrorsOf } from "./nic.ts";
import { PRIVATE_DEFAULTS, privateErrorsOf, privateRequestOf } from "./private.ts";

const EXIT = { exit: "lan", exitIp: "192.0.2.9/24", exitGateway: "192.0.2.1" };
const LAN = { ...PRIVATE_DEFAULTS, ...EXIT };

test("an exit is sent whole, and only if it has changed", () => {
  expect(privateRequestOf(LAN, LAN)).toEqual({ private: {} });
  expect(privateRequestOf({ ...LAN, exitGateway: "" }, LAN).private).toEqual({ ...EXIT, exitGateway: "" });
  expect(privateRequestOf({ ...LAN, exit: "none" }, LAN).private).toEqual({ exit: "none" });
});

test("routed IPv6 is requested by its prefix, and needs an exit to a LAN", () => {
  const routed = { ...LAN, ipv6Mode: "routed", ipv6Prefix: "2001:db8::/64" };
  expect(privateRequestOf(routed, LAN)).toEqual({ private: { ipv6Prefix: "2001:db8::/64" } });
  expect(privateRequestOf({ ...routed, ipv6Mode: "ula" }, routed)).toEqual({ ipv6: "ula", private: {} });
  expect(privateErrorsOf(routed)).toEqual({});
  expect(privateErrorsOf({ ...routed, exit: "host" })).toHaveProperty("ipv6Prefix");
});

test("a NIC's change names only the edited options", () => {
  expect(changeOf("lan", {})).toEqual({ nic: "lan", ip: "" });
  expect(changeOf("lan", { rate: "512 KiB/s", alias: "" })).toMatchObject({
    options: { rateBytesPerS: 512n << 10n, aliases: [] },
    fields: ["rate_bytes_per_s", "aliases"],
  });
  expect(changeOf("lan", { ip: "10.8.0.9" })).toMatchObject({ ip: "10.8.0.9", options: { fixedIp: true } });
  expect(changeOf("lan", { ip: "auto" })).toMatchObject({ ip: "", fields: ["fixed_ip", "manual_ip"] });
  expect(Object.keys(fieldErrorsOf({ ip: "", rate: "100Mb" }))).toEqual(["ip", "rate"]);
});

test("published ports become forwards", () => {
  expect(["8080:80", "53/udp", "20-29"].map(forwardOfPublished)).toEqual([
    "tcp/8080:80",
    "udp/53",
    "tcp/20-29",
  ]);
  expect(["0", "80:65536", "9-1", "1-2:3", "80/gre", "127.0.0.1:80:80"].filter(forwardOfPublished)).toEqual(
    [],
  );
});
