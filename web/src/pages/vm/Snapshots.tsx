import { useState } from "react";
import { Link } from "react-router";
import { ActionButton, Button, Confirm } from "../../actions/ActionButton.tsx";
import type { Meta } from "../../actions/action.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { PromptButton } from "../../actions/PromptButton.tsx";
import { useRun } from "../../actions/useRun.ts";
import {
  clone,
  commandOf,
  nameNow,
  remove,
  revert,
  revertCommandsOf,
  type SnapshotTarget,
  take,
} from "../../actions/vm/snapshot.ts";
import { client } from "../../api/client.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Vm, VmSnapshot } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { volumePath } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { Check, TextField } from "../../ui/Form.tsx";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";
import { Export } from "./Export.tsx";

/** Lists a VM's snapshots, newest first. Snapshots of a single disk are on the volume's page. */
export default function Snapshots({ vm }: { vm: Vm }) {
  const [isTaking, setTaking] = useState(false);
  const volumes = useLive(pool => pool.volumeByName);
  // Reload when the snapshot count of a disk or the VM's running tasks change.
  const parts = vm.disks.map(disk => volumes.get(disk)?.snapshots.length);
  const busy = useLive(pool => {
    const about = `vm ${vm.name}`;
    const running = pool.tasks.filter(task => task.state === "running" && task.objects.includes(about));
    return running.map(task => task.id).join();
  });
  const answer = useQuery(
    signal => client(VmService).listSnapshots({ vm: vm.name }, { signal }),
    [vm.id, vm.name, parts, busy],
  );
  const snapshots = answer.value?.snapshots.toReversed();
  // Reload after a deletion, because the disk snapshots disappear only later.
  const removal = {
    ...remove,
    run: async (kept: SnapshotTarget, meta: Meta) => {
      const begun = await remove.run(kept, meta);
      answer.again();
      return begun;
    },
  };
  return (
    <>
      {!snapshots && !answer.fault && <Loading rows={2} />}
      <FaultText fault={answer.fault} />
      {snapshots && snapshots.length > 0 && (
        <ul className="list" aria-label="Snapshots">
          {snapshots.map(snapshot => (
            <li key={String(snapshot.id)} className="row" style={{ flexWrap: "wrap" }}>
              <SnapshotSummary snapshot={snapshot} />
              <span className="acts">
                <PromptButton prompt={clone} target={{ vm, snapshot }} />
                <Revert vm={vm} snapshot={snapshot} onDone={answer.again} />
                <Export vm={vm} snapshot={snapshot} />
                <ActionButton action={removal} target={{ vm, snapshot }} />
              </span>
            </li>
          ))}
        </ul>
      )}
      {snapshots?.length === 0 && (
        <p className="soft">
          No snapshots. A snapshot covers all disks and uses no space until data changes.
        </p>
      )}
      <div className="acts" style={{ marginTop: 12 }}>
        <Button
          name="Take snapshot"
          call="VmService/Snapshot"
          needs="operator"
          why={vm.disks.length === 0 ? "The VM has no disks" : ""}
          onClick={() => setTaking(true)}
        />
      </div>
      {vm.disks.length > 0 && (
        <p className="soft small" style={{ marginTop: 12 }}>
          Snapshots of a single disk are on the volume's page:{" "}
          {vm.disks.map((disk, at) => (
            <span key={disk}>
              {" "}
              {at > 0 && ", "}{" "}
              <Link to={volumePath(disk)}>
                {" "}
                <Text>{disk}</Text>{" "}
              </Link>{" "}
            </span>
          ))}
        </p>
      )}
      {isTaking && <TakeSnapshot vm={vm} onClose={() => setTaking(false)} />}
    </>
  );
}

function Revert({ vm, snapshot, onDone }: SnapshotTarget & { onDone: () => void }) {
  // The VM as it was when the dialog opened, so that the text does not change from step to step.
  const [before, setBefore] = useState<Vm>();
  const [isRestarted, setRestarted] = useState(false);
  const run = useRun();
  const target = { vm, snapshot, isRestarted };
  const shown = run.isBusy && before ? { ...target, vm: before } : target;
  const why = revert.disabledReason(target);
  const open = () => {
    setRestarted(vm.host !== "");
    setBefore(vm);
  };
  const submit = async () => {
    if (why || (await run.run(meta => revert.run(target, meta)))) setBefore(undefined);
    onDone();
  };
  return (
    <>
      <Button
        name={revert.name}
        call={revert.call}
        needs={revert.role}
        kind="kill"
        why={why}
        isBusy={run.isBusy}
        onClick={open}
      />
      {before ? (
        <Confirm
          confirmation={revert.confirm(shown)}
          name={run.isBusy ? "Reverting…" : revert.name}
          isDestructive
          run={run}
          commands={revertCommandsOf(shown)}
          trial={[revert.calls(shown)]}
          onYes={submit}
          onClose={() => setBefore(undefined)}
        >
          {before.host && (
            <Check label="Start the VM afterwards" value={isRestarted} onChange={setRestarted} />
          )}
        </Confirm>
      ) : (
        <FaultText fault={run.fault} />
      )}
    </>
  );
}

function SnapshotSummary({ snapshot }: { snapshot: VmSnapshot }) {
  const { name, state, createdMs, memory, frozen, notFrozen, deleteMs } = snapshot;
  const disks = frozen
    ? "Disks, file-system consistent"
    : notFrozen
      ? `Disks, crash-consistent: ${notFrozen}`
      : "Disks";
  return (
    <span>
      <b>
        <Text>{name}</Text>
      </b>{" "}
      <span className="soft">{state === "ready" ? moment(createdMs) : state}</span>
      {snapshot.description && (
        <span style={{ display: "block" }}>
          <Text>{snapshot.description}</Text>
        </span>
      )}
      {state === "ready" && (
        <span className="small soft" style={{ display: "block" }}>
          <Text>{memory ? "Disks and memory" : disks}</Text>
          {deleteMs > 0n && `; expires ${moment(deleteMs)}`}
        </span>
      )}
    </span>
  );
}

function TakeSnapshot({ vm, onClose }: { vm: Vm; onClose: () => void }) {
  const [name, setName] = useState(nameNow);
  const [hasMemory, setMemory] = useState(false);
  const [description, setDescription] = useState("");
  const isRunning = vm.state === "running";
  const snapshot = { name, description, memory: hasMemory && isRunning };
  return (
    <FormDialog
      title={`Take a snapshot of ${vm.name}`}
      verb="Take snapshot"
      isReady={name !== ""}
      command={commandOf(vm, snapshot)}
      submit={meta => take(vm, snapshot, meta)}
      onClose={onClose}
    >
      <p>The snapshot captures all disks at the same instant. The VM keeps running.</p>
      <TextField label="Name" value={name} onChange={setName} required autoFocus />
      <TextField label="Description" hint="Optional." value={description} onChange={setDescription} />
      {isRunning && (
        <Check
          label="Include memory, so that the VM can resume instead of booting. The VM pauses briefly."
          value={hasMemory}
          onChange={setMemory}
        />
      )}
    </FormDialog>
  );
}
