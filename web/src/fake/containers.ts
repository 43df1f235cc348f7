import type { ConnectRouter } from "@connectrpc/connect";
import { RegistryService } from "../api/gen/pool/v1/container_image_pb.ts";
import { SecretService } from "../api/gen/pool/v1/container_pb.ts";
import { missing } from "./refuse.ts";
import { GIB, type World } from "./world.ts";

/** Adds a container on a private network, with a forward, a rule set and dropped frames. */
export function addIngress(world: World): void {
  const options = { fixedIp: true, forwards: ["tcp/443:8443"], allow: ["router"] };
  const filter = {
    dropped: [{ reason: "dhcp-server", frames: 1204n, allowedBy: "allow=dhcp-server" }],
    refused: ["in tcp 10.8.0.7:40112 > 10.8.0.10:22"],
    connections: 3,
  };
  world.addVm({
    name: "ingress",
    state: "running",
    host: "h1",
    vcpus: 1,
    memoryBytes: GIB,
    nics: [{ network: "back", mac: "0a:00:00:00:97:01", ip: "10.8.0.10", options, filter }],
    ruleSets: ["web"],
    container: { process: "running", usedPercent: { "/": 35, "/data": 90 } },
  });
}

export function serveContainers(router: ConnectRouter): void {
  const registries: { host: string; user: string; sharedWith: string[] }[] = [];
  router.service(SecretService, { list: () => ({ secrets: [{ name: "key" }] }) });
  router.service(RegistryService, {
    list: () => ({ registries }),
    add: ({ host, user, sharedWith }) => {
      registries.push({ host, user, sharedWith });
      return { host };
    },
    share: ({ host, sharedWith }) =>
      Object.assign(registries.find(each => each.host === host) ?? missing("registry", host), { sharedWith }),
  });
}
