import { afterAll, beforeAll, describe, expect, test, vi } from "vitest";
import { access } from "./actions/access.ts";
import { appliances } from "./actions/appliances.ts";
import { backups } from "./actions/backups.ts";
import { descriptors } from "./actions/descriptors.ts";
import { failures, hosts } from "./actions/hosts.ts";
import { monitoring } from "./actions/monitoring.ts";
import { q35 } from "./actions/q35.ts";
import { storage } from "./actions/storage.ts";
import { vms } from "./actions/vms.ts";
import { IS_LONG } from "./browser.ts";
import {
  ACTIONS,
  BROWSER_ACTIONS,
  BROWSER_CALLS,
  CONTAINER_ACTIONS,
  CONTAINER_CALLS,
  changingCalls,
} from "./coverage.ts";
import { CONTROL, called, closePool, openPool, ran } from "./operator.ts";

/** Only the long check runs these actions, because they need seven hosts, a failed disk, lost data or several backups. */
const SLOW = [
  ...["disk.replace", "disk.replace.alternative", "DiskService/Replace"],
  ...["backup.backup", "host.confirmDead", "pool.resumeRecovery", "PoolService/HaResume"],
  ...["recovery.recover", "recovery.remove", "recovery.restore", "recovery.restore.alternative"],
  ...["RecoveryService/Delete", "RecoveryService/Recover", "RecoveryService/Restore"],
  ...["files.download", "files.listFiles", "restore.restore", "plan.runNow", "BackupPlanService/Run"],
  ...["backUp", "backUpPool", "pin", "unpin", "verify", "testRestore"].map(name => `repository.${name}`),
  ...["repository.prune", "repository.remove", "repository.removeAll", "bulk.backUpAll"],
  ...["Run", "Show", "Restore", "Pin", "Verify", "Test", "Prune", "Delete"].map(
    name => `BackupService/${name}`,
  ),
];

// The tests share one pool, and each test starts from the state that the previous test left.
describe.runIf(CONTROL)("against real daemons", () => {
  beforeAll(openPool);
  afterAll(() => {
    closePool();
    vi.unstubAllGlobals();
  });

  hosts();
  monitoring();
  storage();
  backups();
  vms();
  q35();
  appliances();
  descriptors();
  access();
  failures();

  test("every action of the console has run", () => {
    const inBrowser = [...BROWSER_CALLS, ...BROWSER_ACTIONS, ...CONTAINER_CALLS, ...CONTAINER_ACTIONS];
    const excused = [...inBrowser, ...(IS_LONG ? [] : SLOW)];
    const all = [...ACTIONS.values(), ...changingCalls()];
    expect(all).toEqual(expect.arrayContaining(["vm.stop", "settings.set", "VmService/Stop", ...SLOW]));
    const missing = all.filter(name => !ran.has(name) && !called.has(name) && !excused.includes(name));
    expect(missing, "add these to a test in web/tests/actions").toEqual([]);
  });
});
