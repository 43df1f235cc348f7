import type { VmImport } from "../../api/gen/pool/v1/warm_import_pb.ts";
import type { Vm } from "../../api/model.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { moment } from "../../ui/format.ts";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";
import { Running } from "../parts/Tasks.tsx";

/** The progress of an import whose source is still in use, and the commands that continue it. */
export function WarmImport({ vm, from }: { vm: Vm; from: VmImport }) {
  const tasks = useLive(pool => pool.tasks).filter(
    task =>
      task.kind === "volume.import" &&
      task.state === "running" &&
      vm.disks.some(disk => task.objects.includes(`volume ${disk}`)),
  );
  const command = (flag: string) => <Command line={quoted(["poolctl", "vm", "import", flag, vm.name])} />;
  return (
    <section aria-label="Import">
      <h2>Import</h2>
      <div className="form">
        <Facts
          facts={[
            ["Source", <Text key="source">{from.source}</Text>],
            ["Last complete pass", from.lastPassMs > 0n ? moment(from.lastPassMs) : "none yet"],
          ]}
        />
        {tasks.map(task => (
          <div key={String(task.id)}>
            <Running task={task} />
          </div>
        ))}
        <div className="field">To test the VM before the cutover:{command("--test")}</div>
        <div className="field">To copy the last changes and finish the import:{command("--cutover")}</div>
      </div>
    </section>
  );
}
