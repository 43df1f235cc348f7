import { useState } from "react";
import { Link } from "react-router";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { refOf } from "../../actions/backup/repository.ts";
import { commandOf, freeName, restore, restoreCall } from "../../actions/backup/restore.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { cancelTask } from "../../actions/monitoring/task.ts";
import { client } from "../../api/client.ts";
import { sentence } from "../../api/errors.ts";
import { type Backup, BackupService, type RestoreBackupResponse } from "../../api/gen/pool/v1/backup_pb.ts";
import { NetworkService } from "../../api/gen/pool/v1/network_pb.ts";
import type { Typed } from "../../api/model.ts";
import { useQuery } from "../../api/useQuery.ts";
import { vmPath, volumePath } from "../../display.ts";
import { useLive } from "../../live/index.ts";
import { Dialog } from "../../ui/Dialog.tsx";
import { Check, Select, TextField } from "../../ui/Form.tsx";
import { bytes, capitalized, moment } from "../../ui/format.ts";
import { plain } from "../../ui/plain.ts";
import { Text } from "../../ui/Text.tsx";
import { Tasks } from "../parts/Tasks.tsx";
import { Problem } from "./Entry.tsx";

const RESULTS = {
  vm: { noun: "VM", creates: "a stopped VM with new disks", next: "start", pathOf: vmPath },
  volume: { noun: "volume", creates: "a new volume", next: "attach", pathOf: volumePath },
  template: { noun: "template", creates: "a new template", next: "use", pathOf: () => "/templates" },
};

interface Properties {
  backup: Backup;
  /** The current name of the VM or volume, which may have been renamed since the backup. */
  original: string;
  onClose: () => void;
}

/** The restore dialog, whose defaults leave existing VMs and volumes unchanged. */
export function Restore({ backup, original, onClose }: Properties) {
  const [disk, setDisk] = useState("");
  const [typedName, setName] = useState<string>();
  const [wantsReplace, setReplace] = useState(false);
  const [response, setResponse] = useState<Typed<RestoreBackupResponse>>();
  const mapping = useNetworkMapping(backup);
  const isVm = backup.content === "vm" && !disk;
  const result = isVm ? RESULTS.vm : backup.content === "template" ? RESULTS.template : RESULTS.volume;
  const taken = useLive(pool => (isVm ? pool.vmByName : pool.volumeByName));
  if (response) return <Progress response={response} result={result} onClose={onClose} />;

  const canReplace = isVm && taken.has(original);
  const replace = canReplace && wantsReplace;
  const wanted = backup.disks.find(each => each.folder === disk)?.volume ?? original;
  const name = replace ? original : (typedName ?? freeName(wanted, taken));
  const options = { name, disk, replace, networks: isVm ? mapping.networks : {} };
  const disks = backup.disks.map(each => ({
    value: each.folder,
    label: `Only disk ${plain(each.volume)} (${bytes(each.sizeBytes)})`,
  }));
  return (
    <FormDialog
      title={`Restore ${original} from ${moment(backup.createdMs)}`}
      verb="Restore"
      isReady={name !== "" && !(isVm && mapping.isLoading)}
      command={commandOf(backup, options)}
      call={restoreCall(backup, options)}
      submit={async meta => {
        setResponse(await restore(backup, options, meta));
        return {};
      }}
      onDone={() => undefined}
      onClose={onClose}
    >
      <p>This creates {result.creates}. No data is overwritten.</p>
      {backup.damaged && <Problem tone="bad" text="This backup is damaged, so the restore may fail." />}
      {backup.content === "vm" && (
        <Select
          label="Content"
          value={disk}
          onChange={setDisk}
          options={[{ value: "", label: "Whole VM" }, ...disks]}
        />
      )}
      {canReplace && (
        <Check
          label={
            <Text>{`Replace ${original}: shut it down, rename it, and give its name and addresses to the restored VM`}</Text>
          }
          value={wantsReplace}
          onChange={setReplace}
        />
      )}
      {!replace && (
        <TextField label={`${capitalized(result.noun)} name`} value={name} onChange={setName} required />
      )}
      {isVm && mapping.fields}
    </FormDialog>
  );
}

/** Maps each network of a backup to itself, which leaves the choice to the pool, until the user chooses another. */
function useNetworkMapping(backup: Backup) {
  const [chosen, setChosen] = useState<ReadonlyMap<string, string>>(new Map());
  const { value, fault } = useQuery(
    signal =>
      Promise.all([
        client(BackupService).show(refOf(backup), { signal }),
        client(NetworkService).list({}, { signal }),
      ]),
    [backup.id],
  );
  const available = value?.[1].networks.map(network => network.name) ?? [];
  const networks = Object.fromEntries(
    (value?.[0].networks ?? []).map(from => [from, chosen.get(from) ?? from]),
  );
  const fields = (
    <>
      {!value && !fault && <p className="soft">Reading the backup…</p>}
      <FaultText fault={fault} />
      {Object.entries(networks).map(([from, to]) => (
        <Select
          key={from}
          label={`Network for ${plain(from)}`}
          value={to}
          onChange={next => setChosen(new Map(chosen).set(from, next))}
          options={[
            { value: from, label: "Same network as in the backup" },
            ...available.filter(name => name !== from).map(name => ({ value: name, label: name })),
            { value: "", label: "None (omit these NICs)" },
          ]}
        />
      ))}
    </>
  );
  return { networks, fields, isLoading: !value && !fault };
}

interface ProgressProperties {
  response: Typed<RestoreBackupResponse>;
  result: typeof RESULTS.vm;
  onClose: () => void;
}

function Progress({ response, result, onClose }: ProgressProperties) {
  const { name, notes } = response;
  // The stream drops ended tasks after some minutes, so remember the last state.
  const [task, setTask] = useState(response.task);
  const live = useLive(pool => pool.tasks.find(each => each.id === task?.id));
  if (live && live !== task) setTask(live);
  const isDone = task?.state === "done";
  return (
    <Dialog title={<Text>{isDone ? `Restored ${name}` : `Restore of ${name}`}</Text>} onClose={onClose}>
      <div className="body" role="status">
        {task?.state === "running" ? (
          <>
            <Tasks tasks={[task]} migrations={[]} onDismiss={onClose} />
            <p>The restore continues if you close this dialog.</p>
          </>
        ) : isDone ? (
          <p>{`The ${result.noun} is ready to ${result.next}.`}</p>
        ) : (
          <Problem tone="bad" text={`Nothing was restored: ${task?.error || "the task was cancelled"}`} />
        )}
        {/* The response's notes are predictions, and the task's are results. */}
        {(task?.state === "running" ? notes : (task?.notes ?? [])).map(note => (
          <p key={note} className="soft">
            <Text>{sentence(note)}</Text>
          </p>
        ))}
      </div>
      <div className="acts">
        {task?.state === "running" && (
          <ActionButton action={{ ...cancelTask, name: "Cancel restore" }} target={task} />
        )}
        <button type="button" className="btn" onClick={onClose}>
          Close
        </button>
        {isDone && (
          <Link className="btn main" to={result.pathOf(name)}>
            Open {result.noun}
          </Link>
        )}
      </div>
    </Dialog>
  );
}
