/** A page in a state that is worth a look, with the pool in memory. */
interface View {
  name: string;
  path: string;
  /** What is clicked to get there. */
  click?: string;
  /** What is there when it is complete. */
  there: string;
  /** In the manual, as soon as this is there. */
  picture?: string;
  /** Another state of a page that is looked at anyway: only the long check does. */
  isExtra?: true;
}

export const PAGES: readonly View[] = [
  { name: "pool", path: "/", there: "h1:has-text('VMs run')", picture: "text=could not be restarted" },
  { name: "pool-healthy", path: "/?pool=healthy", there: "text=Nothing needs your attention", isExtra: true },
  { name: "pool-empty", path: "/?pool=empty", there: "text=Create your first VM" },
  {
    name: "pool-balance",
    path: "/",
    click: "button:has-text('Rebalance')",
    there: "text=has more memory free",
    isExtra: true,
  },
  { name: "pool-no-quorum", path: "/?pool=no-quorum", there: "text=nothing can be changed" },
  {
    name: "migration",
    path: "/?pool=usual",
    click: "text=shop-db moves to h2",
    there: "text=Network sends",
    picture: "text=/shop-db, [4-9]\\d %/",
  },
  { name: "vms", path: "/vms", there: "text=erp-db", picture: "text=erp-db" },
  { name: "vm", path: "/vms/erp-db", there: "text=Why it is here", picture: "svg.history" },
  { name: "vm-console", path: "/vms/erp-db/console", there: ".xterm-screen", picture: "text=login:" },
  {
    name: "vm-snapshots",
    path: "/vms/wiki/snapshots",
    there: "text=before-upgrade",
    picture: "text=before-upgrade",
  },
  {
    name: "vm-snapshot",
    path: "/vms/wiki/snapshots",
    click: "button:has-text('Take a snapshot')",
    there: "text=With its memory",
  },
  {
    name: "vm-export",
    path: "/vms/kiosk",
    click: "button:has-text('Export')",
    there: "text=poolctl vm export kiosk kiosk.ova",
    picture: "text=poolctl vm export kiosk kiosk.ova",
  },
  {
    name: "vm-move",
    path: "/vms/erp-db",
    click: "button:text-is('Move')",
    there: "text=If the guest is busy",
    isExtra: true,
  },
  {
    name: "vm-settings",
    path: "/vms/erp-db/settings",
    there: "text=Recovery priority",
    picture: "text=Recovery priority",
  },
  {
    name: "vms-import",
    path: "/vms",
    click: "button:has-text('Import VMs')",
    there: "text=From an appliance",
  },
  { name: "vm-gone", path: "/vms/nobody", there: "text=There is no VM", isExtra: true },
  { name: "new-vm", path: "/vms/new", there: "text=Where it will run", picture: "text=of memory are free" },
  { name: "host", path: "/hosts/h1", there: "text=replicas", picture: "svg.history" },
  { name: "host-lost", path: "/hosts/h4", there: "text=It does not answer", isExtra: true },
  {
    name: "host-key",
    path: "/hosts/h1",
    click: "button:has-text('Replace its key')",
    there: "text=poold rekey",
    isExtra: true,
  },
  { name: "drain", path: "/hosts/h3/drain", there: "text=What stays", picture: "text=What moves" },
  { name: "volumes", path: "/volumes", there: "text=erp-db-0", picture: "text=erp-db-0" },
  {
    name: "volume-degraded",
    path: "/volumes?health=degraded&pool=usual",
    click: "tbody a >> nth=0",
    there: "text=Check power and network of h4",
    picture: "text=Check power and network of h4",
  },
  {
    name: "volume-lost",
    path: "/volumes/ledger?pool=lost",
    click: "button:has-text('Compare the copies')",
    there: "text=at least 3 MiB",
    isExtra: true,
  },
  {
    name: "volume-export",
    path: "/volumes/wiki-0",
    click: "li button:has-text('Export')",
    there: "text=For QEMU",
    isExtra: true,
  },
  { name: "volumes-unclaimed", path: "/volumes?pool=lost", there: "text=precious", isExtra: true },
  { name: "templates", path: "/templates", there: "text=Version 1", picture: "text=Version 1" },
  {
    name: "template-import",
    path: "/templates",
    click: "button:has-text('Import an image')",
    there: "text=Where is it?",
  },
  { name: "networks", path: "/networks", there: "text=bridge br0", picture: "text=bridge br0" },
  {
    name: "network-change",
    path: "/networks",
    click: "button:has-text('Change')",
    there: "text=Connected by",
    isExtra: true,
  },
  { name: "activity", path: "/activity", there: "text=declared lost", picture: "text=declared lost" },
  {
    name: "settings",
    path: "/settings",
    there: "text=Collect diagnostics",
    picture: "text=Collect diagnostics",
  },
  {
    name: "pool-settings",
    path: "/settings",
    click: "button:has-text('Change settings')",
    there: "text=Scrub each volume after",
    isExtra: true,
  },
  { name: "certificates", path: "/settings/certificates", there: "text=Replace the CA" },
  {
    name: "user-new",
    path: "/settings",
    click: "button:has-text('Add a user')",
    there: "text=Your browser makes a key",
    isExtra: true,
  },
  { name: "login", path: "/?pool=login", there: "text=Password", picture: "text=Password" },
];
