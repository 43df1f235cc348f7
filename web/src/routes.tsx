import { type ComponentType, lazy } from "react";
import type { Snapshot } from "./live/store.ts";
import Pool from "./pages/Pool.tsx";

export interface Page {
  path: string;
  Component: ComponentType;
  /** Label in the navigation. Pages without a label are reached through links. */
  name?: string;
  count?: (pool: Snapshot) => number;
  /** The call that reads the page. The navigation omits the page for users who may not make it. */
  reads?: string;
}

const Settings = lazy(() => import("./pages/Settings.tsx"));

/** Pages and navigation. The first page is loaded with the console, and the others when they are opened. */
export const PAGES: readonly Page[] = [
  { path: "/", name: "Pool", Component: Pool },
  {
    path: "/vms",
    name: "VMs",
    count: pool => pool.vms.length,
    Component: lazy(() => import("./pages/Vms.tsx")),
  },
  { path: "/vms/new", Component: lazy(() => import("./pages/NewVm.tsx")) },
  { path: "/vms/:name/:tab?", Component: lazy(() => import("./pages/Vm.tsx")) },
  { path: "/migrations/:id", Component: lazy(() => import("./pages/Migration.tsx")) },
  {
    path: "/hosts",
    name: "Hosts",
    count: pool => pool.hosts.length,
    Component: lazy(() => import("./pages/Hosts.tsx")),
  },
  { path: "/hosts/:name", Component: lazy(() => import("./pages/Host.tsx")) },
  { path: "/hosts/:name/drain", Component: lazy(() => import("./pages/Drain.tsx")) },
  {
    path: "/storage",
    name: "Storage",
    reads: "DiskService/List",
    Component: lazy(() => import("./pages/Storage.tsx")),
  },
  {
    path: "/volumes",
    name: "Volumes",
    count: pool => pool.volumes.length,
    Component: lazy(() => import("./pages/Volumes.tsx")),
  },
  { path: "/volumes/:name", Component: lazy(() => import("./pages/Volume.tsx")) },
  { path: "/backups", name: "Backups", Component: lazy(() => import("./pages/Backups.tsx")) },
  { path: "/backups/:target/*", Component: lazy(() => import("./pages/BackupRepository.tsx")) },
  { path: "/templates", name: "Templates", Component: lazy(() => import("./pages/Templates.tsx")) },
  { path: "/images", name: "ISOs", Component: lazy(() => import("./pages/templates/Images.tsx")) },
  { path: "/networks", name: "Networks", Component: lazy(() => import("./pages/Networks.tsx")) },
  {
    path: "/firewall",
    name: "Firewall",
    reads: "FirewallService/List",
    Component: lazy(() => import("./pages/Firewall.tsx")),
  },
  {
    path: "/alerts",
    name: "Alerts",
    count: pool => pool.alerts.length,
    Component: lazy(() => import("./pages/Alerts.tsx")),
  },
  { path: "/activity", name: "Activity", Component: lazy(() => import("./pages/Activity.tsx")) },
  { path: "/settings", name: "Settings", Component: Settings },
  { path: "/settings/:tab", Component: Settings },
];
