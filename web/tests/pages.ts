/** A page in a given state, shown with the in-memory pool. */
interface View {
  name: string;
  path: string;
  /** Selector to click after the page loads. */
  click?: string;
  /** Selector that matches once the page is ready. */
  there: string;
  /** If set, a screenshot for the manual is taken once this selector matches. */
  picture?: string;
  /** An additional state of a covered page, which only the long check tests. */
  isExtra?: true;
}

export const PAGES: readonly View[] = [
  { name: "pool", path: "/", there: "h1:has-text('VMs running')", picture: "text=could not be restarted" },
  { name: "pool-healthy", path: "/?pool=healthy", there: "text=Nothing needs your attention", isExtra: true },
  { name: "pool-empty", path: "/?pool=empty", there: "text=Create your first VM" },
  {
    name: "pool-balance",
    path: "/",
    click: "button:has-text('Rebalance')",
    there: "text=has more memory free",
    isExtra: true,
  },
  { name: "pool-no-quorum", path: "/?pool=no-quorum", there: "text=changes are not possible" },
  {
    name: "migration",
    path: "/?pool=usual",
    click: "text=Migrate shop-db to h2",
    there: "text=Dirty rate",
    picture: "text=/shop-db, [4-9]\\d %/",
  },
  { name: "vms", path: "/vms", there: "text=erp-db", picture: "text=erp-db" },
  { name: "vm", path: "/vms/erp-db", there: "h2:text-is('Placement')", picture: "svg.history" },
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
    click: "button:has-text('Take snapshot')",
    there: "text=Include memory",
  },
  {
    name: "vm-export",
    path: "/vms/kiosk",
    click: "button:has-text('Export')",
    there: "text=poolctl vm export kiosk kiosk.ova",
    picture: "text=poolctl vm export kiosk kiosk.ova",
  },
  {
    name: "vm-migrate",
    path: "/vms/erp-db",
    click: "button:text-is('Migrate')",
    there: "summary:text-is('Advanced')",
    isExtra: true,
  },
  {
    name: "vm-settings",
    path: "/vms/erp-db/settings",
    there: "text=HA priority",
    picture: "text=HA priority",
  },
  {
    name: "vms-import",
    path: "/vms",
    click: "button:has-text('Import VMs')",
    there: "text=Import an appliance",
  },
  { name: "vm-gone", path: "/vms/nobody", there: "text=There is no VM", isExtra: true },
  { name: "new-vm", path: "/vms/new", there: "h2:text-is('Placement')", picture: "text=of memory are free" },
  { name: "install", path: "/vms/new?iso", there: "text=Import ISO", isExtra: true },
  { name: "host", path: "/hosts/h1", there: "text=replicas", picture: "svg.history" },
  { name: "host-lost", path: "/hosts/h4", there: "text=the host is not responding", isExtra: true },
  {
    name: "host-key",
    path: "/hosts/h1",
    click: "button:has-text('Replace host key')",
    there: "text=poold rekey",
    isExtra: true,
  },
  {
    name: "drain",
    path: "/hosts/h3/drain",
    there: "text=VMs that cannot migrate",
    picture: "text=VMs to migrate",
  },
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
    click: "button:has-text('Compare replicas')",
    there: "text=at least 3 MiB",
    isExtra: true,
  },
  {
    name: "volume-export",
    path: "/volumes/wiki-0",
    click: "li button:has-text('Export')",
    there: "text=QEMU (.qcow2)",
    isExtra: true,
  },
  { name: "volumes-unclaimed", path: "/volumes?pool=lost", there: "text=precious", isExtra: true },
  { name: "backups", path: "/backups", there: "text=old-shop", picture: "text=old-shop" },
  { name: "backups-empty", path: "/backups?pool=empty", there: "text=No targets", isExtra: true },
  {
    name: "backup-target",
    path: "/backups",
    click: "text=Add target",
    there: "text=Download key",
    isExtra: true,
  },
  {
    name: "backup-plan",
    path: "/backups",
    click: "text=Create plan",
    there: "text=Retention",
    isExtra: true,
  },
  {
    name: "backup-repository",
    path: "/backups",
    click: "text=kiosk",
    there: "text=This backup is damaged",
    isExtra: true,
  },
  { name: "vm-backups", path: "/vms/wiki/backups", there: "text=Unpin", isExtra: true },
  {
    name: "backup-restore",
    path: "/vms/wiki/backups",
    click: "button:text-is('Restore') >> nth=0",
    there: "text=Network for lan",
    picture: "text=Network for lan",
    isExtra: true,
  },
  {
    name: "backup-files",
    path: "/vms/wiki/backups",
    click: "button:text-is('Files') >> nth=0",
    there: "text=notes.txt",
    isExtra: true,
  },
  { name: "templates", path: "/templates", there: "text=Version 1", picture: "text=Version 1" },
  {
    name: "template-import",
    path: "/templates",
    click: "button:has-text('Import image')",
    there: "legend:text-is('Source')",
  },
  { name: "networks", path: "/networks", there: "text=bridge br0", picture: "text=bridge br0" },
  {
    name: "network-change",
    path: "/networks",
    click: "button:has-text('Edit')",
    there: "text=Excluded addresses",
    isExtra: true,
  },
  {
    name: "activity",
    path: "/activity",
    there: "text=stopped renewing its lease",
    picture: "text=stopped renewing its lease",
  },
  { name: "tasks", path: "/activity?of=tasks&pool=usual", there: "td:text-is('Migrate VM')" },
  {
    name: "settings",
    path: "/settings",
    there: "text=Collect diagnostics",
    picture: "text=Collect diagnostics",
  },
  {
    name: "pool-settings",
    path: "/settings",
    click: "button:has-text('Edit settings')",
    there: "text=Scrub interval",
    isExtra: true,
  },
  { name: "certificates", path: "/settings/certificates", there: "text=CA rotation" },
  {
    name: "user-new",
    path: "/settings",
    click: "button:has-text('Add user')",
    there: "text=Your browser generates a key",
    isExtra: true,
  },
  { name: "login", path: "/?pool=login", there: "text=Password", picture: "text=Password" },
];
