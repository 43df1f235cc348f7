import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { pin, remove, sourceOf, testRestore, unpin, verify } from "../../actions/backup/repository.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import { sentence } from "../../api/errors.ts";
import {
  type Backup,
  type BackupRepository,
  BackupService,
  type BackupTarget,
} from "../../api/gen/pool/v1/backup_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { bytes, count, moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { Text } from "../../ui/Text.tsx";
import { Entry, Problem } from "./Entry.tsx";
import { Files } from "./Files.tsx";
import { Restore } from "./Restore.tsx";
import { useEndedTasks } from "./useBackups.ts";

export const isReadOnly = (repository: BackupRepository, targets: readonly BackupTarget[]): boolean =>
  targets.some(target => target.name === repository.target && target.readOnly);

const summaryOf = ({ backups, storedBytes, verifiedMs, testedMs, content }: BackupRepository): string =>
  [
    count(backups, "backup"),
    storedBytes > 0n && bytes(storedBytes),
    verifiedMs > 0n ? `verified ${moment(verifiedMs)}` : "not verified yet",
    content === "vm" && (testedMs > 0n ? `tested ${moment(testedMs)}` : "not tested yet"),
  ]
    .filter(Boolean)
    .join(" · ");

interface Properties {
  repository: BackupRepository;
  targets: readonly BackupTarget[];
}

/** Shows a repository's problems and its backups, newest first. */
export function Repository({ repository, targets }: Properties) {
  const { target, content, orphaned, backups, lastMs, damage, problem } = repository;
  // Listing reads the target, so the runs of other VMs must not reload it.
  const ended = useEndedTasks(`${content} ${repository.name}`);
  const answer = useQuery(
    signal => client(BackupService).list(sourceOf(repository), { signal }),
    [backups, lastMs, damage, ended],
  );
  return (
    <section>
      <div className="entry">
        <div>
          <h2>
            <Text>{`Target ${target}`}</Text>
          </h2>
          <div className="soft">{summaryOf(repository)}</div>
          {orphaned && content === "vm" && (
            <p>These backups are of a VM that was deleted or belongs to another pool.</p>
          )}
          <Problem tone="bad" text={sentence(damage)} />
          {[...new Set([problem, ...(answer.value?.problems ?? [])])].map(text => (
            <Problem key={text} tone="warn" text={sentence(text)} />
          ))}
        </div>
        <div className="acts">
          <ActionButton action={verify} target={repository} />
        </div>
      </div>
      <FaultText fault={answer.fault} />
      {!answer.value && !answer.fault && <Loading rows={2} />}
      <ul className="list" aria-label={`Backups on ${target}`}>
        {answer.value?.backups.map(backup => (
          <BackupEntry
            key={backup.id}
            backup={backup}
            repository={repository}
            targets={targets}
            onChange={answer.again}
          />
        ))}
      </ul>
    </section>
  );
}

function BackupEntry({
  backup,
  repository,
  targets,
  onChange,
}: Properties & { backup: Backup; onChange: () => void }) {
  const [dialog, setDialog] = useState<"restore" | "files">();
  const { content, kept, frozen, notFrozen, plan } = backup;
  const close = () => setDialog(undefined);
  return (
    <Entry
      name={moment(backup.createdMs)}
      summary={kept.length > 0 ? `kept: ${kept.join(", ")}` : "expires with the next run"}
      details={[
        content === "vm" &&
          (frozen ? "File-system consistent" : `Crash-consistent${notFrozen && `: ${notFrozen}`}`),
        plan && `plan ${plan}`,
        `${bytes(backup.addedBytes)} added`,
        `ID ${backup.id}`,
      ]}
      problems={backup.damaged && <Problem tone="bad" text="This backup is damaged." />}
    >
      {content !== "pool" && (
        <>
          <Button
            name="Restore"
            call="BackupService/Restore"
            needs="operator"
            onClick={() => setDialog("restore")}
          />
          <Button
            name="Files"
            call="BackupService/Files"
            needs="operator"
            onClick={() => setDialog("files")}
          />
        </>
      )}
      {content === "vm" && <ActionButton action={testRestore} target={backup} />}
      {!isReadOnly(repository, targets) && (
        <>
          <ActionButton action={andThen(backup.pinned ? unpin : pin, onChange)} target={backup} />
          <ActionButton action={remove} target={backup} />
        </>
      )}
      {dialog === "restore" && <Restore backup={backup} original={repository.name} onClose={close} />}
      {dialog === "files" && <Files backup={backup} onClose={close} />}
    </Entry>
  );
}
