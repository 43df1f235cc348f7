import { create } from "@bufbuild/protobuf";
import { renderToStaticMarkup } from "react-dom/server";
import { expect, test } from "vitest";
import { HostSchema } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Host } from "../../api/model.ts";
import { Links } from "./Links.tsx";

const main = { name: "main", address: "192.0.2.1", reachable: ["h2", "h3"] };
const single = create(HostSchema, { id: 2n, name: "h2", links: [main] }) as Host;

test("a pool with one link shows no table", () => {
  expect(renderToStaticMarkup(<Links hosts={[single]} />)).toBe("");
});

test("each link names the hosts that it reaches, and once each that it does not", () => {
  const spare = { name: "spare", tcpUnreachable: ["h3"], udpUnreachable: ["h3", "h4"] };
  const double = create(HostSchema, { id: 1n, name: "h1", links: [main, spare] }) as Host;
  const page = renderToStaticMarkup(<Links hosts={[double, single]} />);
  expect(page.match(/(Reaches|Cannot reach) [^<]*/g)).toEqual([
    "Reaches h2, h3",
    "Cannot reach h3, h4",
    "Reaches h2, h3",
  ]);
});
