import { useState } from "react";
import {
  add,
  changedFields,
  commandOf,
  DAYS,
  type Draft,
  defaultSpec,
  draftOf,
  fieldErrorsOf,
  PERIODS,
  parse,
  set,
  setCall,
  specOf,
} from "../../actions/backup/plan.ts";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { type Fields, useDraft } from "../../actions/useDraft.ts";
import type { BackupPlan, BackupTarget } from "../../api/gen/pool/v1/backup_pb.ts";
import { parseSelector } from "../../labels/selector.ts";
import { useLive } from "../../live/index.ts";
import { Check, Select, TextField } from "../../ui/Form.tsx";
import { capitalized, count, list } from "../../ui/format.ts";

const SCOPES = [
  { value: "all", label: "All VMs, including future ones" },
  { value: "everything", label: "All VMs, volumes and templates" },
  { value: "some", label: "By label, name or group" },
];
const SCHEDULES = [
  { value: "at", label: "Time of day" },
  { value: "every", label: "Interval" },
];
const TESTS = ["never", "daily", "weekly", "monthly"].map(value => ({ value, label: capitalized(value) }));
const NAMES = "Separate with spaces";

interface Properties {
  /** The plan to edit; `undefined` creates one. */
  plan: BackupPlan | undefined;
  targets: readonly BackupTarget[];
  onClose: () => void;
}

export function PlanForm({ plan, targets, onClose }: Properties) {
  const usable = targets
    .filter(each => !each.readOnly || each.name === plan?.spec?.target)
    .map(each => each.name);
  const [chosenTarget, setTarget] = useState<string>();
  const target = chosenTarget ?? plan?.spec?.target ?? usable[0] ?? "";
  const before = plan ? specOf(plan) : defaultSpec(target);
  const { draft, fieldErrors, field } = useDraft(draftOf(plan?.name ?? "", before), (_, all) =>
    fieldErrorsOf(all),
  );
  const spec = parse(draft, { target, paused: before.paused });
  // The plan as the untouched form would send it, so that only the user's edits differ.
  const untouched = parse(draftOf(draft.name, before), before);
  const fields = changedFields(untouched, spec);
  const isValid = Object.keys(fieldErrors).length === 0 && (!plan || fields.length > 0);
  return (
    <FormDialog
      title={plan ? `Edit ${plan.name}` : "Create plan"}
      verb={plan ? "Save" : "Create"}
      isReady={isValid}
      command={isValid ? commandOf(draft.name || "NAME", spec, plan && untouched) : []}
      call={plan && isValid ? setCall(plan.name, spec, fields) : undefined}
      submit={meta => (plan ? set(plan.name, spec, fields, meta) : add(draft.name, spec, meta))}
      onClose={onClose}
    >
      <div className="sizes">
        {!plan && <TextField label="Name" required autoFocus {...field("name")} />}
        <Select
          label="Target"
          value={target}
          onChange={setTarget}
          options={[
            ...usable.map(value => ({ value, label: value })),
            { value: "", label: "None (snapshots only)" },
          ]}
        />
      </div>
      {!target && <p>Snapshots stay on the pool's own disks, so they are lost with the pool.</p>}
      <Select label="Selection" options={SCOPES} {...field("scope")} />
      {draft.scope === "some" && <Selector field={field} />}
      {draft.scope === "some" && (
        <div className="sizes">
          <TextField label="VMs" placeholder={NAMES} {...field("vms")} />
          <TextField label="Groups" placeholder={NAMES} {...field("groups")} />
        </div>
      )}
      <div className="sizes">
        <TextField label="Excluded VMs" placeholder={NAMES} {...field("except")} />
        {target && <TextField label="Additional volumes" placeholder={NAMES} {...field("volumes")} />}
      </div>
      <Schedule field={field} />
      <fieldset>
        <legend>Retention</legend>
        <div className="sizes counts">
          {PERIODS.map(period => (
            <TextField key={period} label={capitalized(period)} inputMode="numeric" {...field(period)} />
          ))}
        </div>
        <div className="soft small">
          “Daily 7” keeps one per day, for 7 days. {target && "Leave all empty to keep every backup."}
        </div>
      </fieldset>
      {target && (
        <Select
          label="Test restore"
          hint="Boots a temporary copy of each VM, without NICs."
          options={TESTS}
          {...field("test")}
        />
      )}
    </FormDialog>
  );
}

function Selector({ field }: { field: Fields<Draft> }) {
  const text = field("selector").value.trim();
  const matches = text ? parseSelector(text) : undefined;
  const names = useLive(pool => pool.vms)
    .filter(vm => matches?.(vm.labels))
    .map(vm => vm.name);
  const found = matches
    ? ` It now matches ${count(names.length, "VM")}${names.length > 0 ? `: ${list(names)}` : ""}.`
    : "";
  return (
    <TextField
      label="Label selector"
      placeholder="env=prod"
      hint={`Applied at each run.${found}`}
      {...field("selector")}
    />
  );
}

function Schedule({ field }: { field: Fields<Draft> }) {
  const isInterval = field("schedule").value === "every";
  const days = field("days");
  const toggle = (day: string, isOn: boolean) =>
    days.onChange(DAYS.filter(each => (each === day ? isOn : days.value.includes(each))).join(" "));
  return (
    <>
      <div className="sizes">
        <Select label="Schedule" options={SCHEDULES} {...field("schedule")} />
        <TextField label={isInterval ? "Interval" : "Time"} {...field(isInterval ? "every" : "at")} />
        <TextField label="Time zone" {...field("timezone")} />
      </div>
      {!isInterval && (
        <fieldset aria-label="Days">
          <div className="sizes">
            {DAYS.map(day => (
              <Check
                key={day}
                label={capitalized(day)}
                value={days.value.includes(day)}
                onChange={isOn => toggle(day, isOn)}
              />
            ))}
          </div>
          {days.why && <div className="bad small">{days.why}</div>}
        </fieldset>
      )}
    </>
  );
}
