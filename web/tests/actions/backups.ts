import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { download, listFiles } from "../../src/actions/backup/files.ts";
import * as Plan from "../../src/actions/backup/plan.ts";
import * as Repository from "../../src/actions/backup/repository.ts";
import { type RestoreOptions, restore } from "../../src/actions/backup/restore.ts";
import * as Target from "../../src/actions/backup/target.ts";
import { backUpAll } from "../../src/actions/vm/bulk.ts";
import * as Create from "../../src/actions/vm/create.ts";
import * as Vm from "../../src/actions/vm/vm.ts";
import * as Volume from "../../src/actions/volume/volume.ts";
import { client } from "../../src/api/client.ts";
import {
  BackupPlanService,
  BackupService,
  BackupTargetService,
} from "../../src/api/gen/pool/v1/backup_pb.ts";
import { TaskService } from "../../src/api/gen/pool/v1/pool_pb.ts";
import { IS_LONG } from "../browser.ts";
import {
  answer,
  counted,
  DIRECTORY,
  finished,
  meta,
  now,
  other,
  poolctl,
  press,
  tried,
  until,
  vm,
  vmIn,
  volume,
} from "../operator.ts";
import { GUEST, savedBy } from "./files.ts";

const FOLDER = join(DIRECTORY, "nas");

const target = async () => (await client(BackupTargetService).list({})).targets[0];
const plan = async () => (await client(BackupPlanService).list({})).plans[0];
const repository = async (content = "vm") =>
  (await client(BackupService).listRepositories({})).repositories.find(each => each.content === content);
const listed = async (content = "vm") =>
  (await client(BackupService).list(Repository.sourceOf(await until(() => repository(content))))).backups;
const newest = async () => (await listed())[0];
/** Waits for the tasks that the pool starts by itself, such as the first backup of its state. */
const idle = () =>
  until(async () => {
    const { tasks } = await client(TaskService).list({});
    return !tasks.some(task => task.kind.startsWith("backup.") && task.state === "running");
  });

async function restoreNewest(options: Partial<RestoreOptions>): Promise<void> {
  const defaults = { name: "", disk: "", replace: false, networks: {} };
  const { task } = await counted(restore)(await until(newest), { ...defaults, ...options }, meta());
  await finished({ task: task?.id ?? expect.unreachable() });
}

/** Needs the template of `storage`, and leaves no VM. */
export function backups(): void {
  test("a backup target is added and changed", async () => {
    mkdirSync(FOLDER);
    const key = await counted(Target.readKey)(new Blob([Target.generateKey(), "\n"]));
    await counted(Target.add)({ ...Target.EMPTY, name: "nas", location: FOLDER }, key, meta());
    await counted(Target.set)("nas", { bandwidth: "100 MiB/s" }, meta());
    expect(await target()).toMatchObject({ location: FOLDER, bytesPerSMax: 100n << 20n });
  });

  test("a backup plan is created, paused, changed and deleted", async () => {
    const spec = Plan.defaultSpec("nas");
    await counted(Plan.add)("nightly", spec, meta());
    const stored = { ...spec, copyTarget: "", copyKeep: expect.objectContaining({ last: 0, daily: 0 }) };
    await press(Plan.pause, plan);
    expect((await plan())?.spec).toEqual({ ...stored, paused: true });
    await press(Plan.resume, plan);
    expect((await plan())?.spec).toEqual(stored);
    const draft = {
      ...Plan.draftOf("nightly", spec),
      days: "sat sun",
      daily: "",
      scope: "some",
      selector: "env in (prod,test)",
    };
    const edited = Plan.parse(draft, spec);
    await counted(Plan.set)("nightly", edited, Plan.changedFields(spec, edited), meta());
    expect(Plan.draftOf("nightly", Plan.specOf(await until(plan)))).toEqual(draft);

    // Another user changes the plan while a form is open in which only the time is edited.
    poolctl("backup", "plan", "set", "nightly", "--keep", "daily=90,monthly=36");
    poolctl("backup", "plan", "pause", "nightly");
    const later = Plan.parse({ ...draft, at: "03:30" }, spec);
    await Plan.set("nightly", later, Plan.changedFields(edited, later), meta());
    expect((await plan())?.spec).toMatchObject({
      at: "03:30",
      paused: true,
      keep: { daily: 90, monthly: 36 },
    });
    expect((await tried(Target.remove, target)).refusals).toEqual(["USED_BY_BACKUP_PLAN"]);
    await press(Plan.remove, plan);
    await Plan.add("snapshots", Plan.defaultSpec(""), meta());
    await press(Plan.remove, plan);
    expect(await plan()).toBeUndefined();
  });

  if (IS_LONG) repositories();

  test("a target that another pool has taken is taken back, and removed", async () => {
    await idle();
    expect((await target())?.hasPoolBackup).toBe(Boolean(await repository("pool")));
    const file = join(FOLDER, "target.json");
    const manifest = JSON.parse(readFileSync(file, "utf8"));
    writeFileSync(file, JSON.stringify({ ...manifest, owner: { id: "0".repeat(32), name: "other" } }));
    await press(Target.check, target);
    expect(await target()).toMatchObject({ readOnly: true, owner: "other" });
    await press(Target.takeOver, target);
    expect((await target())?.readOnly).toBe(false);
    await idle();
    await press(Target.remove, target);
    expect(await target()).toBeUndefined();
  });
}

function repositories(): void {
  test("a VM is backed up by hand and by a plan, and so is the pool state", async () => {
    const draft = { name: "shop", template: "golden", vcpus: "1", memory: "64 MiB", isStopped: true };
    await finished({ task: (await Create.create({ ...Create.EMPTY, ...draft }, meta())).id });
    // The bulk action runs this one.
    counted(Repository.backUp);
    await answer(backUpAll, vm("shop"), "nas");
    await until(() => vm("shop")()?.backup?.target === "nas");
    await Plan.add("once", { ...Plan.defaultSpec("nas"), test: "never", paused: true }, meta());
    await press(Plan.runNow, plan);
    expect((await listed()).map(backup => backup.plan)).toEqual(["once", ""]);
    await press(Plan.remove, plan);
    await idle();
    const before = await listed("pool");
    await press(Repository.backUpPool, () => ({ source: "pool/", target: "nas" }));
    expect((await listed("pool"))[0]?.id).not.toBe(before[0]?.id);
  });

  test("a backup is pinned, verified and tested", async () => {
    await press(Repository.pin, newest);
    expect((await newest())?.kept).toContain("pinned");
    await press(Repository.unpin, newest);
    expect((await newest())?.pinned).toBe(false);
    await press(Repository.verify, repository);
    await press(Repository.testRestore, newest);
    const { verifiedMs, testedMs } = await until(repository);
    expect([verifiedMs, testedMs]).not.toContain(0n);
  });

  test("a file, a disk and a VM are restored", async () => {
    const backup = await client(BackupService).show(Repository.refOf(await until(newest)));
    const [system] = await counted(listFiles)({ backup, fileSystem: "", path: "" });
    const directory = { backup, fileSystem: system?.path ?? "", path: "/boot/extlinux/" };
    expect(await listFiles(directory)).toMatchObject([{ path: "extlinux.conf", fileType: "file" }]);
    const file = { ...directory, path: `${directory.path}extlinux.conf`, sizeBytes: 0n };
    expect(String(await savedBy(() => press(download, () => file)))).toContain(GUEST);

    await restoreNewest({ name: "one-disk", disk: "disk-0" });
    await press(Volume.remove, volume("one-disk"));
    const { id } = await vmIn("shop", "stopped");
    await restoreNewest({ name: "shop", replace: true });
    expect((await vmIn("shop", "stopped")).id).not.toBe(id);
  });

  test("the backups of a deleted VM stay until they are deleted", async () => {
    for (const { name } of now().vms) await press(other(Vm.remove), vm(name));
    expect(await repository()).toMatchObject({ orphaned: true, backups: 2 });
    await press(Repository.remove, newest);
    await press(Repository.prune, repository);
    expect(await listed()).toHaveLength(1);
    await press(Repository.removeAll, repository);
    expect((await repository())?.backups ?? 0).toBe(0);
  });
}
