import { Link } from "react-router";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { backUp } from "../../actions/backup/repository.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import type { Vm } from "../../api/model.ts";
import { whyImporting } from "../../display.ts";
import { Loading } from "../../ui/Notice.tsx";
import { BackupTasks } from "../backups/BackupTasks.tsx";
import { Repository } from "../backups/Repository.tsx";
import { useBackups } from "../backups/useBackups.ts";

/** Lists a VM's backups by target, followed by those of deleted or foreign VMs with the same name. */
export default function Backups({ vm }: { vm: Vm }) {
  const { value, fault } = useBackups();
  if (!value) return fault ? <FaultText fault={fault} /> : <Loading rows={2} />;
  const repositories = value.repositories
    .filter(each => each.content === "vm" && each.name === vm.name)
    .sort((one, other) => Number(one.orphaned) - Number(other.orphaned));
  const writable = value.targets.filter(target => !target.readOnly).map(target => target.name);
  return (
    <>
      <section className="acts">
        {(writable.length > 0 ? writable : [""]).map(target => (
          <ActionButton
            key={target}
            action={{
              ...backUp,
              ...(writable.length > 1 && { name: `Back up to ${target}` }),
              disabledReason: source => whyImporting(vm) || backUp.disabledReason(source),
            }}
            target={{ source: `vm/${vm.name}`, target }}
          />
        ))}
      </section>
      <BackupTasks object={`vm ${vm.name}`} />
      {repositories.length === 0 && (
        <p className="soft">
          No backups. To back up on a schedule, set up a <Link to="/backups">target and a plan</Link>.
        </p>
      )}
      {repositories.map(each => (
        <Repository key={`${each.target} ${each.path}`} repository={each} targets={value.targets} />
      ))}
    </>
  );
}
