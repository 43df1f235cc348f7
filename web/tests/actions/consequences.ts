import { expect, test } from "vitest";
import * as Firewall from "../../src/actions/network/firewall.ts";
import * as Forward from "../../src/actions/network/forward.ts";
import * as Network from "../../src/actions/network/network.ts";
import * as Template from "../../src/actions/template/template.ts";
import * as Settings from "../../src/actions/vm/settings.ts";
import * as Snapshot from "../../src/actions/vm/snapshot.ts";
import * as Vm from "../../src/actions/vm/vm.ts";
import * as Volume from "../../src/actions/volume/volume.ts";
import { summarize } from "../../src/activity/sentences.ts";
import { dryRun } from "../../src/api/call.ts";
import { client } from "../../src/api/client.ts";
import { FirewallService } from "../../src/api/gen/pool/v1/firewall_pb.ts";
import { NetworkService } from "../../src/api/gen/pool/v1/network_pb.ts";
import { EventService, VmService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import {
  answer,
  finished,
  meta,
  other,
  outcomeOf,
  poolctl,
  press,
  tried,
  until,
  vmIn,
  volume,
} from "../operator.ts";
import { GUEST } from "./files.ts";
import { template } from "./storage.ts";

const blog = () => client(VmService).show({ ref: "blog" });
const ruleSet = (ref: string) => () => client(FirewallService).show({ ref });

/** What the dialogs list before a change, and the events after it. Needs the network `inner`, and leaves nothing. */
export function consequences(): void {
  test("the deletion of a volume with snapshots is refused in advance, unless they are deleted too", async () => {
    for (const name of ["plain", "kept"]) await Volume.createEmpty(name, 1n << 20n, meta());
    for (const name of ["keepme", "solo"]) await answer(Volume.takeSnapshot, () => "kept", name);
    const kept = await until(() => volume("kept")()?.snapshots.length === 2 && volume("kept")());
    const both = [kept, await until(volume("plain"))];
    expect(await outcomeOf(both.map(each => Volume.remove.calls?.(each) ?? []))).toMatchObject({
      refusals: ["VOLUME_HAS_SNAPSHOTS"],
      deleted: ["volume plain"],
    });
    expect((await tried(other(Volume.remove), volume("kept"))).deleted.toSorted()).toEqual([
      "snapshot kept@keepme",
      "snapshot kept@solo",
      "volume kept",
    ]);
    await press(other(Volume.remove), volume("kept"));
    await press(Volume.remove, volume("plain"));
    await until(() => !volume("kept")());
  });

  test("a change that needs a boot says so before and after it is saved", async () => {
    const boot = ["--kernel", "probe", "--cmdline", GUEST];
    poolctl(
      "vm",
      "create",
      "blog",
      "--vcpus",
      "1",
      "--memory",
      "64MiB",
      "--disk",
      "1MiB",
      "--net",
      "inner",
      ...boot,
    );
    await press(Vm.start, blog);
    await vmIn("blog", "running");
    expect((await outcomeOf([[Settings.setCall("blog", { vcpus: "2" })]])).text).toMatch(/next boot/);
    expect((await blog()).pending).toEqual([]);
    await Settings.set("blog", { vcpus: "2" }, meta());
    expect(await blog()).toMatchObject({ pending: ["vcpus"], pendingOnGuest: [] });
    await Settings.set("blog", { vcpus: "1" }, meta());
  });

  test("events say who changed what, from which value to which", async () => {
    await Forward.add(
      { network: "inner", vm: "blog", protocol: "tcp", ports: "8080", guestPort: "80" },
      meta(),
    );
    const rows = summarize((await client(EventService).list({ object: "vm blog", limit: 20 })).events);
    const changes = rows.filter(row => row.event.changes.length > 0);
    expect(changes.flatMap(row => row.event.changes).join("\n")).toMatch(/→ .*tcp\/8080.*vcpus: 1 → 2/s);
    for (const { rest } of changes) expect(rest).toContain("by admin");
  });

  test("the deletion of a VM lists its snapshots, its saved memory and its disks", async () => {
    await finished(await Snapshot.take(await blog(), { name: "warm", memory: true }, meta()));
    await press(Vm.forceOff, blog);
    const disk = `volume ${(await blog()).disks[0]}`;
    const alone = await tried(Vm.remove, blog);
    expect(alone.kept).toContain(disk);
    expect(alone.text).toContain("blog@warm is deleted with its saved memory");
    const withDisks = await tried(other(Vm.remove), blog);
    expect(withDisks.deleted).toContain(disk);
    expect(withDisks.kept).toEqual([]);
  });

  test("a template with a taken name warns of the new version, and names the one that is dropped", async () => {
    const again = async () => outcomeOf([Template.fromVm.calls?.(await blog(), "base") ?? []]);
    expect(await again()).toMatchObject({ warned: [], deleted: [] });
    for (let version = 1; version <= 3; version++) await answer(Template.fromVm, blog, "base");
    const { warned, deleted, text } = await again();
    expect(warned.join()).toContain("template base");
    expect(deleted).not.toEqual([]);
    expect(text).toContain("loses version 1");
    await press(other(Vm.remove), blog);
    await press(Template.remove, template("base"));
  });

  test("the deletion of a rule set warns about the rules that have it as a peer", async () => {
    await Firewall.create({ ...Firewall.draftOf(), name: "front" }, meta());
    await Firewall.create({ ...Firewall.draftOf(), name: "db", inbound: "tcp/5432,from=front" }, meta());
    expect((await tried(Firewall.remove, ruleSet("front"))).warned).toEqual(["firewall db"]);
    await press(Firewall.remove, ruleSet("front"));
  });

  test("two users add rules to one rule set at the same time", async () => {
    const opened = await ruleSet("db")();
    await Firewall.set(opened, { inbound: "icmp" }, meta());
    await Firewall.set(opened, { inbound: `${Firewall.draftOf(opened).inbound}\ntcp/22` }, meta());
    expect((await ruleSet("db")()).inbound.toSorted()).toEqual(["icmp", "tcp/22"]);
    await press(Firewall.remove, ruleSet("db"));
    const { events } = await client(EventService).list({ object: "firewall db" });
    expect(events[0]).toMatchObject({ kind: "firewall.changed", user: "admin" });
  });

  test("a private network with the hosts' own subnet is refused in advance", async () => {
    const inner = Network.draftOf(await client(NetworkService).show({ ref: "inner" }));
    const draft = {
      ...inner,
      name: "clash",
      kind: "private",
      subnet: "10.99.0.0/24",
      range: "",
      excluded: "",
    } as const;
    const { refusals } = await dryRun([[Network.createCall(draft)]]);
    expect(refusals).toMatchObject([{ message: expect.stringContaining("10.99.0.") }]);
  });
}
