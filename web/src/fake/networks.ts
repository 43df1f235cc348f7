import { create } from "@bufbuild/protobuf";
import { Code, type ConnectRouter } from "@connectrpc/connect";
import {
  type Network,
  NetworkRouterSchema,
  NetworkSchema,
  NetworkService,
  type Nic,
  NicOptionsSchema,
  type PrivateNetworkSettings,
} from "../api/gen/pool/v1/network_pb.ts";
import type { NicChange } from "../api/gen/pool/v1/pool_pb.ts";
import { typed } from "../api/model.ts";
import { isUp } from "../display.ts";
import { missing, refuse } from "./refuse.ts";
import type { Scene } from "./sample.ts";
import type { World } from "./world.ts";

/** Applies a change if it names this NIC. */
export function changeNic(nic: Nic, change: NicChange): Nic {
  if (change.nic !== nic.mac && change.nic !== nic.network) return nic;
  const options = { ...create(NicOptionsSchema, nic.options) };
  for (const { name, localName } of NicOptionsSchema.fields)
    if (change.options && (change.fields.length === 0 || change.fields.includes(name)))
      Reflect.set(options, localName, Reflect.get(change.options, localName));
  const kept = options.forwards.filter(each => !change.removeForwards.includes(each.replace(/:.*/, "")));
  return {
    ...nic,
    network: change.network || nic.network,
    mac: change.mac || nic.mac,
    ip: change.ip || nic.ip,
    options: { ...options, forwards: [...kept, ...change.addForwards] },
  };
}

function setPrivate(network: Network, settings: Partial<PrivateNetworkSettings>, ipv6?: string): void {
  if (ipv6 && ipv6 !== "off" && ipv6 !== "ula")
    refuse("", "", "ipv6 must be off or ula", "", Code.InvalidArgument);
  if (network.kind !== "private") Object.assign(network, { kind: "private", exit: "host", ipv6: "off" });
  const { exit, exitIp = "", exitGateway = "", ipv6Prefix } = settings;
  if (exit) Object.assign(network, { exit, exitIp, exitGateway });
  if (ipv6) Object.assign(network, { ipv6, ipv6Prefix: ipv6 === "ula" ? "fd5f:3a1c:9904::/64" : "" });
  if (ipv6Prefix) Object.assign(network, { ipv6: "routed", ipv6Prefix });
  network.subnet ||= "10.9.0.0/24";
  network.plain = settings.plain ?? network.plain;
  network.routerHost = settings.routerHost ?? network.routerHost;
  const address = network.exitIp.replace(/\/.*/, "");
  network.router = create(NetworkRouterSchema, {
    host: network.routerHost || "h1",
    state: "running",
    address,
  });
}

export function serveNetworks(router: ConnectRouter, world: World, scene: Scene): void {
  const lan = { id: 5n, name: "lan", kind: "bridge", bridge: "br0", subnet: "10.20.0.0/16", ipv6: "lan" };
  const networks = scene === "empty" ? [] : [create(NetworkSchema, lan)];
  if (scene === "imports")
    networks.push(create(NetworkSchema, { id: 7n, name: "dmz", kind: "bridge", bridge: "br1" }));
  if (world.vm("ingress")) {
    const back = create(NetworkSchema, { id: 6n, name: "back", subnet: "10.8.0.0/24" });
    setPrivate(back, { exit: "lan", exitIp: "10.20.0.250/16" }, "ula");
    networks.push(
      back,
      create(NetworkSchema, { id: 7n, name: "trial", kind: "nat", subnet: "10.7.0.0/24", isolated: true }),
    );
  }
  const shown = ({ $typeName, ...network }: Network) => {
    const nics = [...world.vms.all.values()].flatMap(vm =>
      vm.nics.filter(nic => nic.network === network.name).map(nic => ({ ...nic, vm: vm.name })),
    );
    const address = network.router?.address;
    return {
      ...network,
      vms: nics.map(nic => nic.vm),
      forwards: nics.flatMap(
        ({ vm, mac, options }) => options?.forwards.map(ports => ({ ports, vm, mac, address })) ?? [],
      ),
      hosts: [...world.hosts.all.values()].map(host => ({
        host: host.name,
        state: isUp(typed(host)) ? "ready" : "missing",
      })),
    };
  };
  router.service(NetworkService, {
    list: () => ({ networks: networks.map(shown) }),
    create: ({ name, subnet, nat, bridge, uplink, vlan, ipv6, private: settings }) => {
      const kind = nat ? "nat" : bridge ? "bridge" : "vlan";
      const network = create(NetworkSchema, {
        id: world.id(),
        name,
        kind,
        subnet,
        bridge,
        uplink,
        vlan,
        ipv6,
      });
      if (settings) setPrivate(network, settings, ipv6);
      networks.push(network);
      return network;
    },
    set: request => {
      const network =
        networks.find(each => each.name === request.network) ?? missing("network", request.network);
      for (const key of ["name", "bridge", "uplink", "ipv6", "subnet", "gateway"] as const)
        network[key] = request[key] ?? network[key];
      network.kind = request.vlan || request.uplink ? "vlan" : request.bridge ? "bridge" : network.kind;
      network.vlan = request.vlan ?? network.vlan;
      network.dns = request.dns?.servers ?? network.dns;
      if (request.private) setPrivate(network, request.private, request.ipv6);
      world.say("network.changed", `network ${network.name}`, "changed by ann");
      return network;
    },
  });
}
