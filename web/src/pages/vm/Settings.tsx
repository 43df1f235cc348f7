import { Button } from "../../actions/ActionButton.tsx";
import { Consequences } from "../../actions/Consequences.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { useDraft } from "../../actions/useDraft.ts";
import { useDryRun } from "../../actions/useDryRun.ts";
import { useRun } from "../../actions/useRun.ts";
import { commandOf, draftOf, fieldErrorsOf, set, setCall } from "../../actions/vm/settings.ts";
import { client } from "../../api/client.ts";
import { MEMORY_GROWTH_MAX, STOP_TIMEOUT_S_DEFAULT, VM_RULES } from "../../api/gen/limits.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { Command } from "../../ui/Command.tsx";
import { Fold, Select, TextField } from "../../ui/Form.tsx";
import { exactBytes } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { quoted } from "../../ui/shell.ts";
import { BootFields, CpuFields } from "./BootFields.tsx";
import { Cdroms } from "./Cdroms.tsx";
import { Devices } from "./Devices.tsx";
import { GUEST_SYSTEMS, PcFields } from "./PcFields.tsx";
import { Pending, pendingNote } from "./Pending.tsx";

export default function Settings({ vm }: { vm: Vm }) {
  // The live row has no `spec`, so reload the VM after each of its events.
  const object = `vm ${vm.name}`;
  const newest = useLive(pool => pool.events.find(event => event.object === object)?.revision);
  const shown = useQuery(
    signal => client(VmService).show({ ref: vm.name }, { signal }),
    [
      vm.id,
      vm.name,
      vm.state,
      vm.memoryBytes,
      vm.pending,
      vm.pendingOnGuest,
      vm.pc,
      vm.disks,
      vm.nics.map(nic => [nic.mac, nic.network]),
      newest,
    ],
  );
  if (!shown.value) return shown.fault ? <FaultText fault={shown.fault} /> : <Loading />;
  return (
    <div className="two">
      <Form vm={shown.value} onSaved={shown.again} />
      <div>
        {shown.value.spec?.pc && <Cdroms vm={shown.value} drives={shown.value.spec.pc.cdroms} />}
        <Devices vm={shown.value} onChange={shown.again} />
      </div>
    </div>
  );
}

const HA = [
  { value: "restart", label: "Restart on another host" },
  { value: "none", label: "Do not restart" },
];

const MACHINES = [
  { value: "builtin", label: "Built-in (Linux only)" },
  { value: "q35", label: "q35 (any system, with a screen and CD drives)" },
];
const BUSES = [
  { value: "pci", label: "On (PCI bus)" },
  { value: "mmio", label: "Off (MMIO bus)" },
];
const FREEZE = [
  { value: "on", label: "On" },
  { value: "off", label: "Off" },
];

function Form({ vm, onSaved }: { vm: Vm; onSaved: () => void }) {
  const form = useDraft(draftOf(vm), ({ uuid }, draft) => ({
    ...fieldErrorsOf(draft),
    ...(uuid === "" && { uuid: "Enter a UUID" }),
  }));
  const { changes, fieldErrors, isChanged, field } = form;
  const run = useRun();
  const dryRun = useDryRun(form.isReady ? [[setCall(vm.name, changes)]] : [], run);
  const pending = (setting: string, running: string | number) =>
    pendingNote(vm, setting) && `${pendingNote(vm, setting)}. The guest has ${running}.`;
  const save = async () => {
    if (!form.isReady || !(await dryRun.approve())) return;
    if (!(await run.run(meta => set(vm.name, changes, meta)))) return;
    form.undo();
    onSaved();
  };
  return (
    <form
      className="form"
      onSubmit={event => {
        event.preventDefault();
        void save();
      }}
    >
      <Pending vm={vm} />
      {vm.host && (
        <p className="soft">Changes apply immediately, unless a note above “Save” says otherwise.</p>
      )}
      <TextField label="VM name" {...field("name")} />
      <div className="sizes">
        <TextField label="vCPUs" inputMode="numeric" hint={pending("vcpus", vm.vcpus)} {...field("vcpus")} />
        <TextField
          label="Memory size"
          hint={pending("memory_bytes", exactBytes(vm.memoryBytes))}
          {...field("memory")}
        />
      </div>
      <TextField
        label="Maximum memory"
        hint={`The limit for memory hot-plug, up to ${MEMORY_GROWTH_MAX} times the memory size at boot. Leave empty to disable.`}
        {...field("memoryMax")}
      />
      <Select label="Machine" options={MACHINES} {...field("machine")} />
      {vm.spec?.pc && !changes.machine && (
        <details>
          <summary>q35 hardware</summary>
          <div className="form">
            <Select label="Operating system" options={GUEST_SYSTEMS} {...field("os")} />
            <PcFields field={field} first={draftOf(vm)} />
          </div>
        </details>
      )}
      {field("machine").value === "builtin" && (
        <Select
          label="Hot-plug"
          hint="Add and remove disks and NICs while the VM runs. Changing this may rename the guest's network interfaces."
          options={BUSES}
          {...field("bus")}
        />
      )}
      <Select label="On host failure" options={HA} {...field("ha")} />
      <TextField
        label="HA priority"
        hint={`${VM_RULES.ha_priority.min} to ${VM_RULES.ha_priority.max}. After a host failure, VMs with a higher priority restart first.`}
        inputMode="numeric"
        {...field("priority")}
      />
      <TextField label="Guest hostname" hint="Defaults to the VM name." {...field("hostname")} />
      <TextField
        label="Shutdown timeout"
        hint={`Seconds before the VM is forced off. 0 selects the default of ${STOP_TIMEOUT_S_DEFAULT} s.`}
        inputMode="numeric"
        {...field("stopTimeout")}
      />
      <Select
        label="Freeze file systems"
        hint="Makes snapshots file-system consistent. Requires the guest agent."
        options={FREEZE}
        {...field("freeze")}
      />
      <Fold title="CPU and kernel">
        <CpuFields field={field} />
        <BootFields field={field} none="The kernel on the disk" />
      </Fold>
      <Consequences dryRun={dryRun} fault={run.fault} />
      {isChanged && <Command line={quoted(["poolctl", ...commandOf(vm.name, changes)])} />}
      <FaultText fault={run.fault} />
      <div className="acts">
        <Button
          name="Save"
          call="VmService/Set"
          needs="operator"
          kind="main"
          why={
            isChanged
              ? (Object.values(fieldErrors)[0] ?? (dryRun.isRefused ? "The pool refuses these changes" : ""))
              : "No changes to save"
          }
          isBusy={run.isBusy}
          onClick={() => void save()}
        />
        {isChanged && (
          <button type="button" className="btn" onClick={form.undo}>
            Discard changes
          </button>
        )}
      </div>
    </form>
  );
}
