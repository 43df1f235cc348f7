import { useState } from "react";
import {
  add,
  addCommandOf,
  type Draft,
  draftOf,
  EMPTY,
  fieldErrorsOf,
  generateKey,
  hasCredentials,
  keyFileOf,
  readKey,
  set,
  setCommandOf,
} from "../../actions/backup/target.ts";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { type Fields, useDraft } from "../../actions/useDraft.ts";
import type { BackupTarget } from "../../api/gen/pool/v1/backup_pb.ts";
import { FileField, Select, TextField } from "../../ui/Form.tsx";
import { Strip } from "../../ui/Notice.tsx";
import { save } from "../../ui/save.ts";

const ORIGINS = [
  { value: "new", label: "Create a new target" },
  { value: "existing", label: "Open an existing target" },
];
const STORAGE = [
  { value: "folder", label: "Folder or mounted share" },
  { value: "s3", label: "S3 bucket" },
];
const FOLDER = { label: "Folder", hint: "An existing directory on the hosts, such as /mnt/backup." };
const BUCKET = { label: "Bucket URL", hint: "For example, https://s3.example.org/BUCKET/PREFIX." };
const BANDWIDTH = { label: "Bandwidth limit", placeholder: "Unlimited" };

/** Adds a target. The key always comes from a file, which proves that the user has saved it. */
export function AddTarget({ onClose }: { onClose: () => void }) {
  const { draft, isReady, field } = useDraft(EMPTY, fieldErrorsOf);
  const [generated] = useState(generateKey);
  const [key, setKey] = useState<string>();
  const isNew = draft.origin === "new";
  const keyError =
    key === ""
      ? "This is not a key file"
      : key && isNew && key !== generated
        ? "This file has another key. Choose the file that you downloaded in this dialog"
        : "";
  return (
    <FormDialog
      title="Add target"
      verb="Add"
      isReady={isReady && Boolean(key) && !keyError}
      command={addCommandOf(draft)}
      submit={meta => add(draft, key ?? "", meta)}
      onClose={onClose}
    >
      <div className="sizes">
        <TextField label="Name" required autoFocus {...field("name")} />
        <TextField {...BANDWIDTH} {...field("bandwidth")} />
      </div>
      <div className="sizes">
        <Select label="Storage" options={STORAGE} {...field("storage")} />
        <Select label="Mode" options={ORIGINS} {...field("origin")} />
      </div>
      <TextField {...(draft.storage === "s3" ? BUCKET : FOLDER)} required {...field("location")} />
      {draft.storage === "s3" && <Credentials field={field} required />}
      {isNew && (
        <Strip kind="w">
          <span>
            <b>If the pool is lost, nothing can be restored without the key file.</b> Keep it outside the
            pool, and protect it like a root password.
          </span>
          <button
            type="button"
            className="btn"
            onClick={() =>
              save(new Blob([`${generated}\n`], { type: "application/octet-stream" }), keyFileOf(draft))
            }
          >
            Download key
          </button>
        </Strip>
      )}
      <FileField
        label="Key file"
        hint={
          isNew
            ? "Choose the downloaded file, to confirm that it was saved."
            : "The file that was saved when the target was created."
        }
        why={keyError}
        onChange={async file => setKey(file && (await readKey(file).catch(() => "")))}
      />
    </FormDialog>
  );
}

export function EditTarget({ target, onClose }: { target: BackupTarget; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(target), fieldErrorsOf);
  return (
    <FormDialog
      title={`Edit ${target.name}`}
      verb="Save"
      isReady={isReady}
      command={isReady ? setCommandOf(target.name, changes) : []}
      submit={meta => set(target.name, changes, meta)}
      onClose={onClose}
    >
      <TextField {...BANDWIDTH} hint="Shared by all runs. For example, 100 MiB/s." {...field("bandwidth")} />
      {target.storage === "s3" && (
        <>
          <p>The following settings are replaced together. Leave all of them empty to keep them.</p>
          <Credentials field={field} required={hasCredentials(changes)} />
        </>
      )}
    </FormDialog>
  );
}

function Credentials({ field, required }: { field: Fields<Draft>; required: boolean }) {
  return (
    <>
      <div className="sizes">
        <TextField label="Access key ID" autoComplete="off" required={required} {...field("accessKeyId")} />
        <TextField
          label="Secret access key"
          type="password"
          autoComplete="new-password"
          required={required}
          {...field("secretAccessKey")}
        />
        <TextField label="Region" placeholder="us-east-1" {...field("region")} />
      </div>
      <TextField
        label="CA certificate"
        hint="In PEM format. Needed only for a private CA."
        lines
        {...field("caPem")}
      />
    </>
  );
}
