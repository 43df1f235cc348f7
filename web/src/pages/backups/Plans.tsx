import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { pause, remove, resume, retentionOf, runNow, specOf } from "../../actions/backup/plan.ts";
import type { BackupPlan, BackupPlanSpec, BackupTarget } from "../../api/gen/pool/v1/backup_pb.ts";
import { useMay } from "../../live/session.ts";
import { capitalized, list, moment, span } from "../../ui/format.ts";
import { Entry, Problem } from "./Entry.tsx";
import { PlanForm } from "./PlanForm.tsx";

interface Properties {
  plans: readonly BackupPlan[];
  targets: readonly BackupTarget[];
  onChange: () => void;
}

export function Plans({ plans, targets, onChange }: Properties) {
  const [edited, setEdited] = useState<BackupPlan | "new">();
  const may = useMay();
  if (!may("BackupPlanService/List")) return null;
  return (
    <section>
      <div className="entry">
        <h2>Plans</h2>
        <Button
          name="Create plan"
          call="BackupPlanService/Create"
          needs="admin"
          onClick={() => setEdited("new")}
        />
      </div>
      {plans.length === 0 && (
        <p className="soft">
          No plans. A plan takes backups or snapshots on a schedule, and deletes old ones.
        </p>
      )}
      <ul className="list" aria-label="Plans">
        {plans.map(plan => (
          <Entry
            key={plan.name}
            name={plan.name}
            summary={summaryOf(specOf(plan))}
            details={detailsOf(plan)}
            problems={
              plan.spec?.paused ? (
                <Problem tone="off" text="Paused" />
              ) : (
                <Problem tone="warn" text={runNow.disabledReason(plan)} />
              )
            }
          >
            <ActionButton action={andThen(runNow, onChange)} target={plan} />
            <ActionButton action={andThen(plan.spec?.paused ? resume : pause, onChange)} target={plan} />
            <Button name="Edit" call="BackupPlanService/Set" needs="admin" onClick={() => setEdited(plan)} />
            <ActionButton action={andThen(remove, onChange)} target={plan} />
          </Entry>
        ))}
      </ul>
      {edited && (
        <PlanForm
          plan={edited === "new" ? undefined : (plans.find(plan => plan.id === edited.id) ?? edited)}
          targets={targets}
          onClose={() => {
            setEdited(undefined);
            onChange();
          }}
        />
      )}
    </section>
  );
}

function summaryOf({
  target,
  all,
  everything,
  vms,
  groups,
  volumes,
  except,
  selector,
}: BackupPlanSpec): string {
  const included = [
    ...(all ? [everything ? "all VMs, volumes and templates" : "all VMs"] : vms),
    ...(selector ? [`everything that matches ${selector}`] : []),
    ...groups.map(name => `group ${name}`),
    ...volumes.map(name => `volume ${name}`),
  ];
  const selection = `${list(included) || "nothing"}${except.length > 0 ? ` except ${list(except)}` : ""}`;
  return target ? `backs up ${selection} to ${target}` : `takes snapshots of ${selection}`;
}

function detailsOf(plan: BackupPlan) {
  const { at, days, everyMs, timezone, test } = specOf(plan);
  const rules = retentionOf(specOf(plan)).map(([period, number]) =>
    period === "last" ? `the last ${number}` : `${number} ${period}`,
  );
  return [
    at ? `${list(days.map(capitalized)) || "Daily"} at ${at} (${timezone})` : `Every ${span(everyMs)}`,
    `keeps ${list(rules) || "all"}`,
    !!plan.spec?.copyTarget && `copies to ${plan.spec.copyTarget}`,
    test !== "never" && test && `${test} test restore`,
    plan.lastMs > 0n && `last run ${moment(plan.lastMs)}`,
    plan.nextMs > 0n && `next run ${moment(plan.nextMs)}`,
  ];
}
