import { expect, test } from "vitest";
import * as Metadata from "../../src/actions/metadata/metadata.ts";
import * as Image from "../../src/actions/template/image.ts";
import * as Template from "../../src/actions/template/template.ts";
import * as Bulk from "../../src/actions/vm/bulk.ts";
import * as Create from "../../src/actions/vm/create.ts";
import * as Devices from "../../src/actions/vm/devices.ts";
import * as Settings from "../../src/actions/vm/settings.ts";
import * as Snapshot from "../../src/actions/vm/snapshot.ts";
import * as SshKey from "../../src/actions/vm/sshKey.ts";
import * as Vm from "../../src/actions/vm/vm.ts";
import * as Volume from "../../src/actions/volume/volume.ts";
import { client } from "../../src/api/client.ts";
import { VmService, VolumeService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import { SshKeyService } from "../../src/api/gen/pool/v1/ssh_key_pb.ts";
import {
  answer,
  counted,
  finished,
  meta,
  other,
  press,
  refusal,
  until,
  vm,
  vmIn,
  volume,
} from "../operator.ts";
import { GUEST, ignore, NO_SIGNAL } from "./files.ts";
import { template } from "./storage.ts";

const KEY = `ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIA${"B".repeat(42)} ann@laptop`;
const DETAILS = { labels: "env=prod team=web", description: "The shop\nAsk Ann", isProtected: true };
const STORED = { labels: { env: "prod", team: "web" }, description: DETAILS.description, protected: true };
const DISK = { volume: "", size: "1 MiB" };

const shop = () => client(VmService).show({ ref: "shop" });
const keys = async () => (await client(SshKeyService).list({})).keys;
const snapshots = async () => (await client(VmService).listSnapshots({ vm: "shop" })).snapshots;

/** The options of the forms, and the bulk actions. Needs the network `inner`, and leaves nothing. */
export function daily(): void {
  creation();
  changes();
}

function creation(): void {
  test("a volume is created with options, labelled and unprotected", async () => {
    const show = () => client(VolumeService).show({ ref: "ledger" });
    await Volume.createEmpty("ledger", 1n << 20n, meta(), { ...DETAILS, replicas: "1" });
    const before = await show();
    expect(before).toMatchObject({ ...STORED, replicasWanted: 1 });
    await answer(Metadata.labelVolumes, show, "team- tier=db");
    // A dialog that was opened earlier keeps the label that was added meanwhile.
    await counted(Metadata.set)("volume", before, { ...Metadata.NO_METADATA, labels: "team=web" }, meta());
    expect(Metadata.draftOf(await show())).toEqual({ ...Metadata.NO_METADATA, labels: "tier=db" });
    await press(Volume.remove, volume("ledger"));
  });

  test("a template is imported with options, and labelled", async () => {
    const options = {
      replicas: "2",
      vcpus: "1",
      memory: "64 MiB",
      kernel: "probe",
      initrd: "",
      cmdline: GUEST,
    };
    const file = new File([Buffer.alloc(1 << 20, 7)], "tiny.raw");
    await finished(
      await Image.importFile(
        { kind: "template", name: "tiny", user: "ann", options },
        file,
        "admin",
        meta(),
        ignore,
        NO_SIGNAL,
      ),
    );
    await Metadata.set("template", await until(template("tiny")), { ...DETAILS, isProtected: false }, meta());
    const spec = { vcpus: 1, memoryBytes: 64n << 20n, kernel: "probe", cmdline: GUEST };
    expect(await template("tiny")()).toMatchObject({
      labels: STORED.labels,
      versions: [{ spec, hosts: { length: 2 } }],
    });
  });

  test("a VM is created with a saved key, a password, user data, and several disks and NICs", async () => {
    await answer(SshKey.save, () => KEY, SshKey.save.first(KEY));
    const nics = [
      { network: "inner", mac: "02:00:00:12:34:56" },
      { network: "inner", mac: "" },
    ];
    const login = {
      savedKeys: await keys(),
      password: "correct horse",
      userData: "#!/bin/sh\n",
      networkConfig: "version: 2\n",
    };
    const names = { name: "shop", template: "tiny", host: "h2", hostname: "www", cpuProfile: "host-common" };
    await finished({
      task: (
        await Create.create({ ...Create.EMPTY, ...names, ...DETAILS, ...login, nics, disks: [DISK] }, meta())
      ).id,
    });
    const seed = { sshKeys: [KEY], userDataBytes: 10n, networkConfigBytes: 11n };
    expect(await shop()).toMatchObject({
      ...STORED,
      host: "h2",
      disks: { length: 2 },
      nics: [nics[0], {}],
      spec: { seed, hostname: "www", cpuProfile: "host-common" },
    });
    await press(SshKey.remove, async () => (await keys())[0]);
    expect(await keys()).toEqual([]);
  });
}

function changes(): void {
  test("a running VM with two disks is cloned, and a refused clone leaves no snapshot", async () => {
    await Metadata.set("vm", await shop(), Metadata.NO_METADATA, meta());
    expect(await refusal(Vm.clone.run(await shop(), "shop", meta()))).toBe("NAME_TAKEN");
    expect(await Vm.clone.run(await shop(), "shop-2", meta())).toEqual({ path: "/vms/shop-2" });
    expect((await vmIn("shop-2", "stopped")).disks).toHaveLength(2);
    expect(await snapshots()).toEqual([]);
  });

  test("a VM is labelled, migrated and snapshotted from the list, and reverted while it runs", async () => {
    await answer(Metadata.labelVms, shop, "env=test");
    // The second migration has nothing to do.
    for (const host of ["h1", "h1"]) await answer(Bulk.migrateAll, shop, host);
    await answer(Bulk.snapshotAll, shop, "monday");
    const before = await shop();
    expect(before).toMatchObject({ host: "h1", labels: { env: "test" } });
    const snapshot = await until(async () => (await snapshots())[0]);
    await press(Snapshot.revert, () => ({ vm: before, snapshot, isRestarted: true }));
    expect((await shop()).state).toBe("running");
    expect((await snapshots()).map(each => each.name)).toEqual([
      "monday",
      expect.stringMatching(/^before-revert/),
    ]);
  });

  test("a VM gets a new disk and boot settings, and starts on a chosen host", async () => {
    await press(Vm.forceOff, shop);
    await press(Devices.addDisk, async () => ({ vm: await shop(), part: DISK }));
    await answer(Vm.startAt, shop, "h3");
    expect(await shop()).toMatchObject({ host: "h3", disks: { length: 3 } });
    await press(Vm.forceOff, shop);
    const changed = { kernel: "", cmdline: "quiet", cpuProfile: "", hugePages: "yes" };
    await Settings.set("shop", changed, meta());
    expect(Settings.draftOf(await shop())).toMatchObject(changed);
    for (const name of ["shop-2", "shop"]) await press(other(Vm.remove), vm(name));
    await press(Template.remove, template("tiny"));
  });
}
