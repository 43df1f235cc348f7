import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { backUpPool } from "../../actions/backup/repository.ts";
import { check, remove, takeOver } from "../../actions/backup/target.ts";
import type { BackupTarget } from "../../api/gen/pool/v1/backup_pb.ts";
import { bytes, count, exactRate, list } from "../../ui/format.ts";
import { Entry, Problem } from "./Entry.tsx";
import { AddTarget, EditTarget } from "./TargetForms.tsx";

interface Properties {
  targets: readonly BackupTarget[];
  onChange: () => void;
}

const NO_POOL_STATE =
  "The pool state is not backed up here. Its daily backups begin with “Back up pool state”.";

const lacksPoolState = ({ readOnly, hasPoolBackup }: BackupTarget) => !readOnly && !hasPoolBackup;

export function Targets({ targets, onChange }: Properties) {
  const [edited, setEdited] = useState<BackupTarget | "new">();
  const close = () => {
    setEdited(undefined);
    onChange();
  };
  return (
    <section>
      <div className="entry">
        <h2>Targets</h2>
        <Button
          name="Add target"
          call="BackupTargetService/Add"
          needs="admin"
          onClick={() => setEdited("new")}
        />
      </div>
      {targets.length === 0 && (
        <p className="soft">
          No targets. A target is a folder, a mounted share or an S3 bucket that stores backups.
        </p>
      )}
      <ul className="list" aria-label="Targets">
        {targets.map(target => (
          <Entry
            key={target.name}
            name={target.name}
            summary={target.location}
            details={detailsOf(target)}
            problems={
              <>
                <Unreachable target={target} />
                {lacksPoolState(target) && <Problem tone="warn" text={NO_POOL_STATE} />}
              </>
            }
          >
            {lacksPoolState(target) && (
              <ActionButton action={backUpPool} target={{ source: "pool/", target: target.name }} />
            )}
            {target.readOnly && <ActionButton action={andThen(takeOver, onChange)} target={target} />}
            <ActionButton action={andThen(check, onChange)} target={target} />
            <Button
              name="Edit"
              call="BackupTargetService/Set"
              needs="admin"
              onClick={() => setEdited(target)}
            />
            <ActionButton action={andThen(remove, onChange)} target={target} />
          </Entry>
        ))}
      </ul>
      {edited === "new" ? (
        <AddTarget onClose={close} />
      ) : (
        edited && <EditTarget target={edited} onClose={close} />
      )}
    </section>
  );
}

const detailsOf = ({ readOnly, owner, repositories, storedBytes, hosts, bytesPerSMax }: BackupTarget) => [
  readOnly && `Read-only: owned by pool ${owner}`,
  count(repositories, "repository", "repositories"),
  storedBytes > 0n && bytes(storedBytes),
  `reachable from ${hosts.filter(host => !host.problem).length} of ${count(hosts.length, "host")}`,
  bytesPerSMax > 0n && `limited to ${exactRate(bytesPerSMax)}`,
];

/** Lists the hosts that cannot reach a target, grouped by cause. */
function Unreachable({ target: { hosts } }: { target: BackupTarget }) {
  const causes = new Set(hosts.map(host => host.problem));
  const tone = causes.has("") ? "warn" : "bad";
  return [...causes].filter(Boolean).map(cause => {
    const names = hosts.filter(each => each.problem === cause).map(each => each.host);
    return <Problem key={cause} tone={tone} text={`Not reachable from ${list(names)}: ${cause}`} />;
  });
}
