import { useState } from "react";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { download, ENTRIES_MAX, type GuestPath, listFiles } from "../../actions/backup/files.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import type { Backup } from "../../api/gen/pool/v1/backup_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { Dialog } from "../../ui/Dialog.tsx";
import { Select } from "../../ui/Form.tsx";
import { bytes, moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import { plain } from "../../ui/plain.ts";
import { Text } from "../../ui/Text.tsx";
import { Problem } from "./Entry.tsx";

/** Browses the guest's files in a backup, and downloads single files. */
export function Files({ backup, onClose }: { backup: Backup; onClose: () => void }) {
  const [{ fileSystem, path }, setPlace] = useState({ fileSystem: "", path: "/" });
  const systems = useQuery(() => listFiles({ backup, fileSystem: "", path: "" }), [backup.id]).value ?? [];
  const open = (next: string) => setPlace({ fileSystem, path: next });
  return (
    <Dialog
      title={<Text>{`Files of ${backup.name} from ${moment(backup.createdMs)}`}</Text>}
      onClose={onClose}
    >
      <div className="body">
        <Select
          label="File system"
          value={fileSystem}
          onChange={next => setPlace({ fileSystem: next, path: "/" })}
          options={[
            { value: "", label: "The guest's root, with its mounts" },
            ...systems.map(each => ({
              value: each.path,
              label: plain(`${each.path}: ${each.detail || each.problem}`),
            })),
          ]}
        />
        <div className="row">
          <b className="wrap">
            <Text>{path}</Text>
          </b>
          {path !== "/" && (
            <button type="button" className="link" onClick={() => open(path.replace(/[^/]*\/$/, ""))}>
              Parent directory
            </button>
          )}
        </div>
        <div className="files" key={`${fileSystem} ${path}`}>
          <Directory directory={{ backup, fileSystem, path }} onOpen={open} />
        </div>
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}

function Directory({ directory, onOpen }: { directory: GuestPath; onOpen: (path: string) => void }) {
  const { value: files, fault } = useQuery(() => listFiles(directory), []);
  if (!files) return fault ? <FaultText fault={fault} /> : <Loading />;
  return (
    <ul className="list" aria-label="Files">
      {files.length === 0 && <li className="soft">The directory is empty.</li>}
      {files.length === ENTRIES_MAX && (
        <li>Only the first {ENTRIES_MAX} entries are shown. “poolctl backup files” lists all.</li>
      )}
      {files
        .toSorted((one, other) => one.path.localeCompare(other.path))
        .map(({ path, fileType, sizeBytes, detail, problem }) => (
          <li key={path} className="entry">
            <div>
              {fileType === "directory" ? (
                <button type="button" className="link" onClick={() => onOpen(`${directory.path}${path}/`)}>
                  <Text>{`${path}/`}</Text>
                </button>
              ) : (
                <Text>{fileType === "symlink" ? `${path} → ${detail}` : path}</Text>
              )}
              {fileType === "file" && <span className="soft"> {bytes(sizeBytes)}</span>}
              <Problem tone="warn" text={problem} />
            </div>
            {fileType === "file" && (
              <ActionButton
                action={download}
                target={{ ...directory, path: directory.path + path, sizeBytes }}
              />
            )}
          </li>
        ))}
    </ul>
  );
}
