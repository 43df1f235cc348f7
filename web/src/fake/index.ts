import { createRouterTransport } from "@connectrpc/connect";
import { use } from "../api/client.ts";
import { serveBackups } from "./backups.ts";
import { serveClusters } from "./clusters.ts";
import { addIngress, serveContainers } from "./containers.ts";
import { serveDisks } from "./disks.ts";
import { serveDryRun } from "./dryRun.ts";
import { serveFirewall } from "./firewall.ts";
import { serveImages } from "./images.ts";
import { serveMonitoring } from "./monitoring.ts";
import { serveNetworks } from "./networks.ts";
import { servePool } from "./pool.ts";
import { serveRecovery } from "./recovery.ts";
import { fill, type Scene } from "./sample.ts";
import { serveRest } from "./services.ts";
import { serveUploads } from "./uploads.ts";
import { serveUsers } from "./users.ts";
import { serveVms } from "./vms.ts";
import { serveVolumes } from "./volumes.ts";
import { World } from "./world.ts";

/** Installs the in-memory pool. The URL's `?pool=` selects a scene, such as large, empty, hostile or no-quorum. */
export async function install(): Promise<void> {
  const chosen = new URLSearchParams(location.search).get("pool");
  if (chosen) sessionStorage.setItem("pool", chosen);
  const scene = (sessionStorage.getItem("pool") ?? "usual") as Scene;
  const world = new World();
  fill(world, scene);
  if (scene === "private" || scene === "limited") {
    addIngress(world);
  }
  use(
    createRouterTransport(router => {
      serveVms(router, world);
      servePool(router, world, scene);
      serveRest(router, world, scene);
      serveNetworks(router, world, scene);
      serveFirewall(router, world);
      serveContainers(router);
      serveUsers(router, world, scene);
      serveUploads(router, world);
      serveImages(router, world);
      serveClusters(router, world);
      serveBackups(router, world);
      serveDryRun(router, world, scene);
      serveDisks(router, world);
      serveMonitoring(router, world);
      serveVolumes(router, world);
      serveRecovery(router, world, scene);
    }),
  );
  if (scene === "usual") {
    const busy = world.vm("shop-db");
    const { migrate } = await import("./migration.ts");
    if (busy) migrate(world, busy, "h2");
  }
}
