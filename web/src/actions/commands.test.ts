import { expect, test } from "vitest";
import { commandOf as eventsOf } from "../activity/filter.ts";
import {
  BackupPlanSchema,
  BackupRepositorySchema,
  BackupSchema,
  BackupTargetSchema,
} from "../api/gen/pool/v1/backup_pb.ts";
import { TaskSchema } from "../api/gen/pool/v1/common_pb.ts";
import { FirewallSchema } from "../api/gen/pool/v1/firewall_pb.ts";
import { OidcSpecSchema } from "../api/gen/pool/v1/login_pb.ts";
import { NetworkSchema, NicSchema, PortForwardSchema } from "../api/gen/pool/v1/network_pb.ts";
import { NotificationChannelSchema, SilenceSchema } from "../api/gen/pool/v1/notification_pb.ts";
import {
  AccessTokenSchema,
  ClusterSchema,
  DiskSchema,
  GroupSchema,
  HostSchema,
  ImageSchema,
  JoinTokenSchema,
  MigrationSchema,
  PoolSchema,
  SnapshotSchema,
  UserSchema,
  VmSchema,
  VmSnapshotSchema,
  VolumeSchema,
} from "../api/gen/pool/v1/pool_pb.ts";
import { LostFoundSchema, VolumeCopySchema } from "../api/gen/pool/v1/recovery_pb.ts";
import { TemplateSchema } from "../api/gen/pool/v1/template_pb.ts";
import { ApplianceSummarySchema } from "../api/gen/pool/v1/upload_pb.ts";
import type { Vm } from "../api/model.ts";
import { create } from "../api/testing.ts";
import { quoted } from "../ui/shell.ts";
import { backup } from "./admin/backup.ts";
import * as ca from "./admin/ca.ts";
import * as oidc from "./admin/oidc.ts";
import * as pool from "./admin/pool.ts";
import * as poolSettings from "./admin/poolSettings.ts";
import { supportBundle } from "./admin/support.ts";
import * as user from "./admin/user.ts";
import { download } from "./backup/files.ts";
import * as plan from "./backup/plan.ts";
import * as repository from "./backup/repository.ts";
import * as restore from "./backup/restore.ts";
import * as target from "./backup/target.ts";
import * as container from "./container/container.ts";
import * as registry from "./container/registry.ts";
import * as secret from "./container/secret.ts";
import * as containerSettings from "./container/settings.ts";
import * as source from "./container/source.ts";
import * as disk from "./host/disk.ts";
import * as host from "./host/host.ts";
import * as label from "./host/label.ts";
import * as metadata from "./metadata/metadata.ts";
import * as migration from "./migration/migration.ts";
import * as channel from "./monitoring/channel.ts";
import * as silence from "./monitoring/silence.ts";
import { cancelTask } from "./monitoring/task.ts";
import * as firewall from "./network/firewall.ts";
import * as forward from "./network/forward.ts";
import * as network from "./network/network.ts";
import * as nic from "./network/nic.ts";
import { PRIVATE_DEFAULTS } from "./network/private.ts";
import * as cluster from "./placement/cluster.ts";
import * as group from "./placement/group.ts";
import * as image from "./template/image.ts";
import * as kernel from "./template/kernel.ts";
import * as template from "./template/template.ts";
import { changesOf } from "./useDraft.ts";
import * as appliance from "./vm/appliance.ts";
import * as creation from "./vm/create.ts";
import * as devices from "./vm/devices.ts";
import * as exporting from "./vm/export.ts";
import * as guest from "./vm/guest.ts";
import * as install from "./vm/install.ts";
import * as pc from "./vm/pc.ts";
import * as settings from "./vm/settings.ts";
import * as snapshot from "./vm/snapshot.ts";
import * as sshKey from "./vm/sshKey.ts";
import * as vm from "./vm/vm.ts";
import * as nbd from "./volume/nbd.ts";
import * as recovery from "./volume/recovery.ts";
import * as volume from "./volume/volume.ts";
import * as volumeExport from "./volume/volumeExport.ts";
import * as volumeSettings from "./volume/volumeSettings.ts";

const KEY = `ssh-ed25519 ${"A".repeat(68)} ann@laptop`;

function administrationCommands(): string[][] {
  const ops = create(NotificationChannelSchema, { name: "ops" });
  const mail = {
    ...channel.draftOf(ops),
    server: "mail.example.org",
    from: "pool@example.org",
    to: "a@example.org, b@example.org",
  };
  const quiet = { alert: "", object: "", time: "2h", comment: "" };
  const provider = { ...oidc.draftOf(), issuer: "https://login.example.org", clientId: "pool" };
  const advanced = {
    displayName: "SSO",
    userClaim: "email",
    groupsClaim: "roles",
    scopes: "email",
    caPem: "PEM",
  };
  const team = { role: "operator", selector: "team=web" };
  return [
    channel.commandOf("create", { ...mail, user: "pool", password: "secret", caPem: "PEM" }),
    channel.commandOf("create", { ...mail, type: "ntfy", url: "secret", token: "secret" }),
    channel.commandOf("set", mail),
    channel.commandOf("set", { ...mail, type: "slack", severity: "critical" }),
    channel.sendTest.command(ops),
    channel.remove.command(ops),
    silence.commandOf(quiet),
    silence.commandOf({ ...quiet, alert: "host-lost", object: "host h2", comment: "new fan" }),
    silence.remove.command(create(SilenceSchema, { id: 7n })),
    poolSettings.commandOf({ balanceInterval: "1 hour", balanceThreshold: "25" }),
    oidc.commandOf({ ...provider, ...advanced, clientSecret: "secret" }, [{ ...team, group: "web" }]),
    oidc.commandOf(provider, [{ ...team, group: "it", role: "admin" }]),
    oidc.disable.command(create(OidcSpecSchema, {})),
    user.commandOf({ ...team, name: "ann", password: "secret", hasKey: false }),
    user.roleCommandOf(create(UserSchema, { ...team, name: "ann" }), { ...team, role: "admin" }),
    ["user", "session", "end", "3"],
    ["host", "log", "h1"],
    ["ha", "plan", "--fail", "2"],
  ];
}

function optionCommands(): string[][] {
  const web = create(VmSchema, { name: "web", labels: { old: "" }, description: "Old", protected: true });
  const details = { labels: "env=prod team=web", description: "The shop", isProtected: true };
  const boot = { kernel: "vmlinux", initrd: "initrd", cmdline: "quiet ro" };
  const cpu = { cpuProfile: "host", hugePages: "yes" };
  const disks = [{ volume: "data", size: "" }, devices.NEW_DISK];
  const nics = [
    { network: "lan", mac: "02:00:00:12:34:56" },
    { network: "dmz", mac: "" },
  ];
  const login = {
    password: "secret",
    savedKeys: [{ name: "laptop", key: KEY }],
    userData: "a",
    networkConfig: "b",
  };
  const names = { name: "web", template: "golden", host: "h2", cluster: "new", hostname: "www" };
  const spec = { ...plan.defaultSpec("nas"), timezone: "UTC" };
  const selected = { ...spec, all: false, selector: "env in (prod,test)" };
  return [
    creation.commandOf({ ...creation.EMPTY, ...names, ...details, ...boot, ...cpu, ...login, disks, nics }),
    settings.commandOf("web", { ...boot, ...cpu }),
    settings.commandOf("web", { kernel: "", initrd: "", cmdline: "", cpuProfile: "", hugePages: "no" }),
    devices.addDisk.command({ vm: web, part: devices.NEW_DISK }),
    vm.startAt.command(web, "h2"),
    ...(["vm", "volume", "template"] as const).map(kind =>
      metadata.commandOf(kind, web, { ...metadata.NO_METADATA, labels: "env=prod" }),
    ),
    ...[metadata.labelVms, metadata.labelVolumes].map(prompt => prompt.command(web, "env=prod legacy old-")),
    sshKey.save.command(KEY, sshKey.save.first(KEY)),
    sshKey.remove.command({ name: "laptop" }),
    volume.createCommandOf("data", 20n << 30n, { ...details, replicas: "2" }),
    image.commandOf(
      {
        kind: "template",
        name: "golden",
        user: "",
        options: { ...boot, replicas: "2", vcpus: "1", memory: "1" },
      },
      ["disk.raw"],
    ),
    plan.commandOf("prod", selected),
    plan.commandOf("prod", spec, selected),
  ];
}

function backupCommands(): string[][] {
  const nas = create(BackupTargetSchema, { name: "nas" });
  const nightly = create(BackupPlanSchema, { name: "nightly" });
  const web = create(BackupRepositorySchema, { target: "nas", path: "vms/5f3a1c99-vm-17" });
  const newest = create(BackupSchema, { target: "nas", repository: web.path, id: "3f9c41d07be2a865" });
  const spec = { ...plan.defaultSpec("nas"), timezone: "Europe/Berlin" };
  const weekend = { ...spec, days: ["sat", "sun"], except: ["scratch"], volumes: ["data"] };
  const options = { name: "web", disk: "", replace: false, networks: {} };
  const s3 = { storage: "s3", location: "https://s3.example.org/backups", bandwidth: "50 MiB/s" };
  return [
    target.addCommandOf({ ...target.EMPTY, name: "nas", location: "/mnt/backup" }),
    target.addCommandOf({ ...target.EMPTY, ...s3, name: "old", origin: "existing" }),
    target.setCommandOf("old", { bandwidth: "", secretAccessKey: "secret" }),
    ...[target.check, target.takeOver, target.remove].map(action => action.command(nas)),
    plan.commandOf("weekend", weekend),
    plan.commandOf("weekend", { ...spec, all: false, vms: ["web", "dns"], groups: ["db"] }, weekend),
    plan.commandOf("hourly", { ...spec, target: "", test: "", at: "", everyMs: 3_600_000n }),
    ...[plan.pause, plan.resume, plan.runNow, plan.remove].map(action => action.command(nightly)),
    repository.backUp.command({ source: "vm/web", target: "nas" }),
    ...[repository.verify, repository.prune, repository.removeAll].map(action => action.command(web)),
    ...[repository.pin, repository.unpin, repository.testRestore, repository.remove].map(action =>
      action.command(newest),
    ),
    restore.commandOf(newest, { ...options, replace: true, networks: { lan: "lan", old: "lan", dmz: "" } }),
    restore.commandOf(newest, { ...options, disk: "disk-0" }),
    download.command({ backup: newest, fileSystem: "", path: "/etc/fstab", sizeBytes: 0n }),
  ];
}

function containerCommands(): string[][] {
  const empty = containerSettings.draftOf();
  const draft = {
    command: "nginx -g 'daemon off;'",
    entrypoint: "env",
    env: "MODE=a b",
    user: "www",
    workdir: "/srv",
    health: "test -e /ok",
    restart: "on-failure",
    reservation: "64 MiB",
    secrets: "key",
    mounts: [{ volume: "data", path: "/data", readOnly: true, size: "1 GiB" }],
  };
  const nginx = { ...source.NO_SOURCE, reference: "nginx:1.27", isFresh: true };
  const vm = {
    ...creation.EMPTY,
    name: "web",
    ports: "8080:80 53:53/udp",
    machine: "q35",
    memory: "1 GiB",
    disk: "2 GiB",
    labels: "a=b tag",
  };
  return [
    container.runCommandOf({ vm, source: nginx, draft }),
    container.updateCommandOf({
      vm: "web",
      before: containerSettings.specOf(draft),
      source: nginx,
      draft: empty,
    }),
    container.undo.command(create(VmSchema, { name: "web" })),
    ...(["registry", "application", "system"] as const).map(from => source.commandOf({ ...nginx, from })),
    secret.commandOf({ name: "key", content: new Blob(), replace: true }),
    secret.remove.command({ name: "key" }),
    registry.commandOf({ ...registry.EMPTY, host: "registry.example.org", user: "ann", caPem: "PEM" }),
    registry.commandOf({ ...registry.EMPTY, host: "registry.example.org", plainHttp: true }),
    registry.commandOf({ ...registry.EMPTY, host: "registry.example.org", user: "ann", sharedWith: "all" }),
    ...["", "team=a,env=b\nteam=c"].map(text => registry.shareCommandOf("registry.example.org", text)),
    registry.remove.command({ host: "registry.example.org" }),
  ];
}

function guestNetworkCommands(): string[][] {
  const lab = create(NetworkSchema, { name: "lab", kind: "nat" });
  const back = { ...lab, kind: "private", plain: true, routerHost: "h1" };
  const draft = { ...network.draftOf(lab), kind: "private" } as const;
  const exit = { exit: "lan", exitIp: "192.0.2.9/24", exitGateway: "192.0.2.1", routerHost: "h1" };
  const mac = "0a:00:00:00:00:01";
  return [
    network.commandOf({ ...draft, ipv6Mode: "ula", dns: "9.9.9.9" }),
    network.commandOf({ ...draft, ...exit, subnet: "10.8.0.0/16", encryption: "plain" }),
    network.setCommandOf(lab, { kind: "private", ...exit, ipv6Mode: "routed", ipv6Prefix: "2001:db8::/64" }),
    network.setCommandOf(back, { encryption: "encrypted", exit: "none", routerHost: "", ipv6Mode: "off" }),
    forward.commandOf({ network: "lab", vm: "web", protocol: "tcp", ports: "443", guestPort: "8443" }),
    forward.remove.command({ network: "lab", forward: create(PortForwardSchema, { ports: "tcp/443:8443" }) }),
    nic.commandOf("web", mac, { net: "dmz", mac: "02:00:00:12:34:56" }),
    nic.commandOf("web", mac, { ip: "10.8.0.9", also: "10.8.0.2 10.8.0.3", rate: "100 MiB/s", alias: "a b" }),
    nic.commandOf("web", mac, { vlans: "10 20", allow: "router", guard: "off", forward: "tcp/80:81 udp/53" }),
    nic.commandOf("web", mac, { ip: "auto", also: "", rate: "", alias: "", forward: "" }),
    firewall.commandOf("create", "web", {
      inbound: "icmp\ntcp/22,from=a=b",
      outbound: "any",
      selector: "a=b",
    }),
    firewall.commandOf("set", "web", { inbound: "", selector: "" }),
    firewall.remove.command(create(FirewallSchema, { name: "web" })),
    ...["a b", ""].map(names => firewall.attachCommandOf("web", names)),
    firewall.explainCommandOf({ from: "web", to: "db", service: "tcp/5432" }),
  ];
}

/** Writes tests/commands.md. The tests of `poolctl` parse the examples of every Markdown page, including that file. */
test("all commands are on the page that poolctl parses", async () => {
  const web = create(VmSchema, { name: "web" });
  const h1 = create(HostSchema, { name: "h1" });
  const data = create(VolumeSchema, { name: "data" });
  const newer = create(ClusterSchema, { name: "new" });
  const lan = create(NetworkSchema, { name: "lan", kind: "bridge", bridge: "br0" });
  const debian = create(TemplateSchema, { name: "debian-12" });
  const db = create(GroupSchema, { name: "db", rule: "apart", vms: ["db-1", "db-2"] });
  const before = create(SnapshotSchema, { name: "before", volume: "data" });
  const vms = [
    vm.start,
    vm.stop,
    vm.forceOff,
    vm.reboot,
    vm.reset,
    vm.pause,
    vm.resume,
    vm.suspend,
    vm.bootInstead,
    vm.remove,
  ];
  const kept = {
    vm: create(VmSchema, { name: "web", disks: ["data"] }),
    snapshot: create(VmSnapshotSchema, { name: "monday", disks: ["data@monday"] }),
  };
  const changed = { ...kept, vm: create(VmSchema, { name: "web", disks: ["data", "logs"] }) };
  const shop: appliance.Appliance = {
    file: new File([], "my shop.ova"),
    summary: create(ApplianceSummarySchema, {
      networks: ["VM Network", "Storage"],
      defaultName: "Web-Server",
    }),
    excerpts: [],
  };
  const networks = new Map([["VM Network", "lan"]]);
  const hosts = [
    host.cordon,
    host.uncordon,
    host.restore,
    host.retire,
    host.confirmDead,
    host.forget,
    host.drain(false),
    host.drain(true),
  ];
  const draft: Partial<settings.Draft> = {
    name: "web-2",
    vcpus: "4",
    memory: "1.5 GiB",
    ha: "none",
    priority: "200",
    hostname: "",
    stopTimeout: "600",
    memoryMax: "6 GiB",
    bus: "pci",
    freeze: "off",
  };
  const made: creation.NewVm = { ...creation.EMPTY, name: "web", template: "debian-12" };
  const all = {
    vcpus: "2",
    memory: "2 GiB",
    disk: "20 GiB",
    nics: [{ network: "lan", mac: "" }],
    sshKeys: KEY,
    user: "ann",
    ha: "none",
    isStopped: true,
  };
  const net = {
    ...PRIVATE_DEFAULTS,
    name: "lan",
    bridge: "br0",
    uplink: "eth1",
    vlan: "7",
    subnet: "10.20.0.0/24",
    gateway: "10.20.0.1",
    dns: "9.9.9.9 1.1.1.1",
    open: "192.0.2.1 192.0.2.8-192.0.2.9",
    range: "10.20.0.100-10.20.0.199",
    excluded: "10.20.0.150",
    ipv6: "off",
  };
  const ssd = { disk: create(DiskSchema, { name: "h1:/mnt/ssd2" }), missing: [] };
  const poolDraft: Partial<poolSettings.Draft> = {
    name: "lab",
    replicas: "2",
    overcommit: "6",
    cpuProfile: "x86-64-v3",
    scrubInterval: "36 hours",
    scrubRate: "100 MiB/s",
    resyncRate: "200 MiB/s",
    diskBalance: "off",
    unclaimedKeep: "never",
    nbdListen: "/run/nbd,10809-10899",
  };
  const volumeDraft = { name: "data-2", replicas: "2", operations: "500", bandwidth: "100 MiB/s" };
  const copy = create(VolumeCopySchema, { host: "h2", missing: "some of the latest writes" });
  const unclaimed = create(LostFoundSchema, { id: 80n, host: "h1" });
  const pools = [pool.resumeRecovery, pool.arm, pool.disarm, pool.balance];
  const commands = [
    ...vms.map(action => action.command(web)),
    ...hosts.map(action => action.command(h1)),
    ...[volume.scrub, volume.remove].map(action => action.command(data)),
    ...[volume.revert, volume.removeSnapshot].map(action => action.command(before)),
    migration.migrate.command({ vm: "web", target: "h2", policy: "post-copy" }),
    migration.migrate.command({ vm: "web", target: "", policy: "default" }),
    migration.cancel.command(create(MigrationSchema, { id: 21n })),
    cancelTask.command(create(TaskSchema, { id: 20n })),
    template.remove.command(debian),
    network.remove.command(lan),
    network.commandOf({ ...net, kind: "nat", subnet: "10.20.0.0/24" }),
    network.commandOf({ ...net, kind: "bridge" }),
    network.commandOf({ ...net, kind: "vlan" }),
    settings.commandOf("web", draft),
    settings.commandOf("web", { stopTimeout: "0", memoryMax: "" }),
    creation.commandOf(made),
    creation.commandOf({ ...made, ...all }),
    ...optionCommands(),
    volume.takeSnapshot.command("data", "before"),
    volume.cloneSnapshot.command(before, "copy"),
    volume.cloneSnapshot.alternative?.by.command(before, "copy") ?? [],
    volume.resize.command(data, "40 GiB"),
    volume.createVm.command(data, "web"),
    vm.clone.command(web, "web-copy"),
    vm.clone.alternative?.by.command(web, "web-copy") ?? [],
    vm.resumeAt.command(web, "h2"),
    snapshot.commandOf(web, { name: "monday" }),
    snapshot.commandOf(web, { name: "monday", memory: true, description: "Before the upgrade" }),
    snapshot.revert.command(kept),
    snapshot.revert.command(changed),
    snapshot.clone.command(kept, "web-2"),
    snapshot.clone.alternative?.by.command(kept, "web-2") ?? [],
    snapshot.remove.command(kept),
    exporting.commandOf(kept),
    exporting.commandOf({ vm: web, snapshot: undefined }),
    volumeExport.commandOf({ volume: "data", snapshot: "", sizeBytes: 0n }, "raw"),
    volumeExport.commandOf({ volume: "data", snapshot: "before", sizeBytes: 0n }, "qcow2"),
    appliance.commandOf(shop, { name: "Web-Server", networks }),
    appliance.commandOf(shop, { name: "web", networks }),
    devices.addDisk.command({ vm: web, part: { volume: "data", size: "" } }),
    devices.removeDisk.command({ vm: web, part: "data" }),
    devices.addNic.command({ vm: web, part: { network: "lan", mac: "02:00:00:12:34:56" } }),
    devices.setDiskModel.command({ vm: web, part: "data" }, "sata"),
    devices.removeNic.command({ vm: web, part: create(NicSchema, { mac: "0a:00:00:00:00:01" }) }),
    devices.forceUnplug.command(web),
    guest.commandOf(web, { kind: "keys", user: "ann", text: KEY }),
    guest.commandOf(web, { kind: "password", user: "ann", text: "secret" }),
    ...pools.map(action => action.command(create(PoolSchema))),
    ["template", "import", "debian-12"],
    image.commandOf({ kind: "volume", name: "data", user: "" }, ["disk.qcow2"]),
    image.commandOf({ kind: "template", name: "golden", user: "" }, ["disk.qcow2"]),
    image.commandOf({ kind: "template", name: "golden", user: "ann" }, ["--catalogue", "own.toml"]),
    group.commandOf({ ...group.EMPTY, name: "db", vms: "db-1, db-2", hosts: "h1" }),
    group.commandOf({ ...group.EMPTY, name: "licensed", rule: "on-hosts", vms: "erp", hosts: "h1 h2" }),
    group.commandOf({ ...group.EMPTY, name: "shop", rule: "in-order", vms: "db app", delay: "60" }),
    ...[group.start, group.stop, group.remove].map(action => action.command(db)),
    user.roleCommandOf(create(UserSchema, { name: "ann" }), { role: "operator", selector: "team=web" }),
    user.remove.command(create(UserSchema, { name: "ann" })),
    user.revoke.command(create(AccessTokenSchema, { id: 9n })),
    cluster.commandOf({ name: "new", cpuProfile: "x86-64-v3" }),
    cluster.addHost.command(newer, "h4"),
    cluster.addVm.command(newer, "web"),
    cluster.remove.command(newer),
    host.retire.alternative?.by.command(h1) ?? [],
    label.set.command(h1, "zone = a"),
    label.remove.command({ host: h1, key: "zone" }),
    disk.add.command(h1, "/mnt/ssd2"),
    ...[disk.remove, disk.replace, disk.reuse].map(action => action.command(ssd)),
    disk.remove.alternative?.by.command(ssd) ?? [],
    poolSettings.commandOf(poolDraft),
    poolSettings.commandOf({ scrubInterval: "never", unclaimedKeep: "90 days" }),
    backup.command(create(PoolSchema, { name: "lab" })),
    volumeSettings.commandOf("data", volumeDraft),
    volumeSettings.commandOf("data", { operations: "", bandwidth: "" }),
    nbd.commandOf(data, { host: "h1", listen: "unix:/run/data.sock" }),
    nbd.stop.command(data),
    recovery.recover.command({ volume: "data", copy, away: ["h1"] }),
    recovery.restore.command(unclaimed, "data"),
    recovery.restore.alternative?.by.command(unclaimed, "data") ?? [],
    recovery.remove.command(unclaimed),
    eventsOf({ kind: "vm", object: "vm web", find: "" }),
    supportBundle.command(undefined),
    ["upgrade", "status"],
    user.passwordCommandOf("", false),
    user.passwordCommandOf("ann", false),
    user.passwordCommandOf("ann", true),
    ["web"],
    ["console", "log", "web", "--previous"],
    ["user", "renew"],
    ...administrationCommands(),
    user.commandOf({ name: "ann", role: "operator", selector: "", password: "", hasKey: true }),
    user.replaceKey.command(create(UserSchema, { name: "ann" })),
    user.tokenCommandOf({ user: "ann", role: "viewer", selector: "team=web", time: "12 hours" }),
    user.tokenCommandOf({ user: "ann", role: "admin", selector: "", time: "12 hours", restricted: true }),
    user.revokeWithGrants.command(create(AccessTokenSchema, { id: 9n })),
    host.revokeToken.command(create(JoinTokenSchema, { id: 9n })),
    host.rekeyCommandOf("h2"),
    ...[ca.rotate, ca.finish].map(action => action.command(create(PoolSchema))),
    ...[template.update, template.updateWeekly, template.updateNever].map(action => action.command(debian)),
    template.fromVm.command(web, "golden"),
    image.commandOf({ kind: "image", name: "vmlinux", user: "" }, ["./vmlinux"]),
    kernel.remove.command(create(ImageSchema, { name: "vmlinux" })),
    group.changeCommandOf(db, { ...group.draftOf(db), name: "dbs", vms: "db-1 db-3" }),
    group.changeCommandOf(db, { ...group.draftOf(db), rule: "on-hosts", strength: "should", hosts: "h1 h2" }),
    group.commandOf({ ...group.EMPTY, name: "db", vms: "db-1", strength: "should" }),
    network.setCommandOf(lan, { name: "office", gateway: "", dns: "9.9.9.9 1.1.1.1" }),
    network.setCommandOf(lan, { bridge: "br1", ipv6: "off" }),
    network.setCommandOf(lan, { kind: "vlan", bridge: "br1", uplink: "eth1", vlan: "7" }),
    network.setCommandOf({ ...lan, kind: "nat" }, { open: "" }),
    disk.add.alternative?.by.command(h1, "/mnt/test") ?? [],
    disk.replace.alternative?.by.command(ssd) ?? [],
    vm.remove.alternative?.by.command(web) ?? [],
    volume.raiseReplicas.command([data]),
    install.commandOf({
      ...install.FIRST,
      name: "desk",
      iso: "win11",
      drivers: "virtio-win",
      os: "windows",
      tpm: "on",
    }),
    settings.commandOf("web", { machine: "q35", firmware: "uefi", secureBoot: "off", boot: "cdrom,disk" }),
    settings.commandOf("web", { cpuModel: "host", serialNumber: "", updateKeys: "on", nicNames: "ens18" }),
    settings.commandOf("web", { uuid: "6f1c2a34-5b6d-4e7f-8a9b-0c1d2e3f4a5b" }),
    settings.commandOf("web", { display: "spice", diskModel: "sata", nicModel: "e1000", timezone: "" }),
    pc.startWithScreen.command(web),
    pc.insertCd.command(web, "win11"),
    pc.ejectCd.command({ vm: web, image: "win11" }),
    ...backupCommands(),
    ...containerCommands(),
    ...guestNetworkCommands(),
  ];
  const lines = commands.map(words => `poolctl ${quoted(words)}`).join("\n");
  const page = `# Commands that the web console shows\n\n\`poolctl\` parses them in its own tests.\n\n\`\`\`sh\n${lines}\n\`\`\`\n`;
  await expect(page).toMatchFileSnapshot("../../tests/commands.md");
});

test("keys and sizes of a new VM are checked before anything is sent", () => {
  const wrong = (more: Partial<creation.NewVm>) =>
    Object.keys(creation.fieldErrorsOf({ ...creation.EMPTY, ...more }));
  expect(wrong({ sshKeys: `${KEY}\n\n${KEY}`, memory: "2 GiB", vcpus: "2" })).toEqual([]);
  expect(wrong({ sshKeys: "-----BEGIN OPENSSH PRIVATE KEY-----" })).toEqual(["sshKeys"]);
  expect(wrong({ sshKeys: "ssh-ed25519 cut" })).toEqual(["sshKeys"]);
  expect(wrong({ memory: "much", disk: "-1", vcpus: "0" })).toEqual(["vcpus", "memory", "disk"]);
  const added = { disks: [{ volume: "", size: "0" }], nics: [{ network: "lan", mac: "02:00" }] };
  expect(wrong({ ...added, userData: "é".repeat(40_000), labels: "prod!" })).toEqual([
    "userData",
    "disks",
    "nics",
    "labels",
  ]);
});

test("changed pool settings are validated", () => {
  const before = poolSettings.draftOf(create(PoolSchema, { name: "lab", scrubBytesPerS: 600n << 10n }));
  expect(before.scrubInterval).toBe("never");
  const wrong = (changes: Partial<poolSettings.Draft>) => Object.keys(poolSettings.fieldErrorsOf(changes));
  expect(wrong({ scrubInterval: "12 h", scrubRate: "64 MiB/s", replicas: "3" })).toEqual([]);
  expect(wrong({ name: "", replicas: "6", scrubRate: "64", unclaimedKeep: "soon" })).toEqual([
    "name",
    "replicas",
    "scrubRate",
    "unclaimedKeep",
  ]);
});

test("limits of a volume are rates, numbers or nothing, and NBD needs an address", () => {
  const wrong = (changes: Partial<volumeSettings.Draft>) =>
    Object.keys(volumeSettings.fieldErrorsOf(changes));
  expect(wrong({ replicas: "3", operations: "", bandwidth: "" })).toEqual([]);
  expect(wrong({ operations: "0", bandwidth: "100" })).toEqual(["operations", "bandwidth"]);
  const fieldErrors = (addresses: string[]) =>
    addresses.filter(listen => nbd.fieldErrorOf({ host: "h1", listen }) !== "");
  expect(fieldErrors(["unix:/run/data.sock", "192.0.2.1:10809", "[2001:db8::1]:10809"])).toEqual([]);
  expect(fieldErrors(["unix:run", "unix:/run/", "h1:10809", ""])).toHaveLength(4);
});

test("only changed fields are sent", () => {
  const before = settings.draftOf(
    create(VmSchema, { name: "web", vcpus: 2, memoryBytes: 2n << 30n, ha: "restart", haPriority: 100 }),
  );
  expect(settings.fieldErrorsOf(before)).toEqual({});
  expect(changesOf(before, { ...before, vcpus: "4" })).toEqual({ vcpus: "4" });
  expect(settings.fieldErrorsOf({ ...before, priority: "256", name: "" })).toHaveProperty("priority");
});

test("maximum memory needs hot-plug, and is a small multiple of the memory", () => {
  const web = create(VmSchema, { name: "web", vcpus: 1, memoryBytes: 2n << 30n, haPriority: 1 });
  const draft = settings.draftOf(web);
  const mistakesWith = (memoryMax: string, bus: string) =>
    Object.keys(settings.fieldErrorsOf({ ...draft, memoryMax, bus }));
  expect(mistakesWith("8 GiB", "pci")).toEqual([]);
  for (const most of ["9 GiB", "1 GiB", "much"])
    expect(mistakesWith(most, "pci"), most).toEqual(["memoryMax"]);
  expect(mistakesWith("8 GiB", "mmio")).toEqual(["memoryMax"]);
});

test("a revert spares a protected VM and skips the disks that have changed", () => {
  const vm = create(VmSchema, { name: "web", state: "stopped", disks: ["data", "new"] });
  const disks = ["data@monday", "old@monday"];
  const monday = create(VmSnapshotSchema, { name: "monday", state: "ready", disks });
  expect(snapshot.revert.disabledReason({ vm, snapshot: monday })).toBe("");
  expect(snapshot.revert.command({ vm, snapshot: monday })).toContain("--disks");
  const refusal = (more: Partial<Vm>) =>
    snapshot.revert.disabledReason({ vm: { ...vm, ...more }, snapshot: monday });
  expect(refusal({ state: "running" })).toBe("");
  expect(refusal({ state: "running", protected: true })).toContain("protected");
});
