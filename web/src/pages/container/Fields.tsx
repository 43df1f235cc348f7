import type { ReactNode } from "react";
import { type Draft, fieldErrorsOf, type Mount, mountErrorOf } from "../../actions/container/settings.ts";
import type { Values } from "../../actions/useDraft.ts";
import { CONTAINER_DISK_DEFAULT, RESERVATION_DEFAULT } from "../../api/gen/limits.ts";
import { useVolume } from "../../live/index.ts";
import { Check, Fold, Select, TextField } from "../../ui/Form.tsx";
import { bytes } from "../../ui/format.ts";
import { NamePicker } from "../../ui/NamePicker.tsx";

const POLICIES = [
  { value: "always", label: "Always" },
  { value: "on-failure", label: "On failure" },
  { value: "no", label: "Never" },
];
const NEW_MOUNT: Mount = { volume: "", path: "", readOnly: false, size: "" };
const DEFAULT = "image default";

interface Properties extends Values<Draft> {
  secrets: readonly { name: string }[];
  /** A further button, and further advanced fields. */
  button?: ReactNode;
  children?: ReactNode;
}

/** The settings of a new or an updated container. */
export function Fields({ draft, change, secrets, button, children }: Properties) {
  const { mounts } = draft;
  const fieldErrors = fieldErrorsOf(draft);
  const field = (key: Exclude<keyof Draft, "mounts">) => ({
    value: draft[key],
    why: fieldErrors[key],
    onChange: (value: string) => change({ [key]: value }),
  });
  return (
    <>
      <TextField label="Command" placeholder={DEFAULT} {...field("command")} />
      <TextField
        label="Environment"
        lines
        hint="One NAME=VALUE per line. Use a secret for a password."
        {...field("env")}
      />
      {mounts.map((mount, at) => (
        <MountFields
          // biome-ignore lint/suspicious/noArrayIndexKey: a mount is identified by its position
          key={at}
          label={`Volume ${at + 1}`}
          draft={mount}
          change={values => change({ mounts: mounts.with(at, { ...mount, ...values }) })}
          onRemove={() => change({ mounts: mounts.toSpliced(at, 1) })}
        />
      ))}
      <div className="tools">
        <button type="button" className="btn" onClick={() => change({ mounts: [...mounts, NEW_MOUNT] })}>
          Add volume
        </button>
        {button}
      </div>
      {secrets.length > 0 && (
        <NamePicker label="Secrets" names={secrets.map(each => each.name)} {...field("secrets")} />
      )}
      <Select label="Restart policy" options={POLICIES} {...field("restart")} />
      <Fold title="Advanced">
        <TextField
          label="Entry point"
          placeholder={DEFAULT}
          hint="One program, without arguments."
          {...field("entrypoint")}
        />
        <div className="sizes">
          <TextField label="User" placeholder={DEFAULT} {...field("user")} />
          <TextField label="Working directory" placeholder={DEFAULT} {...field("workdir")} />
        </div>
        <TextField label="Health check" placeholder={DEFAULT} hint="A shell command." {...field("health")} />
        <TextField
          label="Memory reservation"
          placeholder={bytes(RESERVATION_DEFAULT)}
          {...field("reservation")}
        />
        {children}
      </Fold>
    </>
  );
}

function MountFields({
  label,
  draft,
  change,
  onRemove,
}: Values<Mount> & { label: string; onRemove: () => void }) {
  const isNew = !useVolume(draft.volume);
  const field = (key: "volume" | "path" | "size") => ({
    value: draft[key],
    onChange: (value: string) => change({ [key]: value }),
  });
  return (
    <div>
      <div className="sizes">
        <TextField
          label={label}
          placeholder="name"
          why={draft.path && mountErrorOf(draft)}
          {...field("volume")}
        />
        <TextField label="Mount path" placeholder="/data" {...field("path")} />
        {isNew && <TextField label="Size" placeholder={bytes(CONTAINER_DISK_DEFAULT)} {...field("size")} />}
      </div>
      <div className="tools" style={{ marginTop: 8 }}>
        <Check label="Read-only" value={draft.readOnly} onChange={readOnly => change({ readOnly })} />
        <button type="button" className="btn" onClick={onRemove}>
          Remove<span className="unseen"> {label}</span>
        </button>
      </div>
    </div>
  );
}
