import { useState } from "react";
import { Link } from "react-router";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import {
  commandOf,
  draftOf,
  type Kind,
  type Labelled,
  type MetadataDraft,
  set,
} from "../../actions/metadata/metadata.ts";
import { useValues, type Values } from "../../actions/useDraft.ts";
import { pairsError, pairsOf, tagOf, tagsOf } from "../../labels/selector.ts";
import { useUnsaved } from "../../live/unsaved.ts";
import { Check, TextField } from "../../ui/Form.tsx";
import type { Column } from "../../ui/Table.tsx";
import { Text } from "../../ui/Text.tsx";

interface Properties {
  kind: Kind;
  object: Labelled;
  onChange?: () => void;
}

/** The column of a list that shows labels. */
export const LABELS_COLUMN: Column<Labelled> = {
  head: "Labels",
  isExtra: true,
  value: ({ labels }) => tagsOf(labels).join(", "),
  cell: ({ labels }) => {
    const text = tagsOf(labels).join(", ");
    return (
      text && (
        <span className="two-lines small soft" title={text}>
          {text}
        </span>
      )
    );
  },
};

/** Shows an object's description, labels and protection. Each label leads to the objects that have it. */
export function Metadata({ kind, object }: Properties) {
  const pairs = pairsOf(object.labels);
  if (!object.description && !object.protected && pairs.length === 0) return null;
  return (
    <div className="about">
      {object.description && (
        <div className="description">
          {object.description
            .replaceAll("\t", " ")
            .split("\n")
            .map((line, at) => (
              // biome-ignore lint/suspicious/noArrayIndexKey: lines have no identity other than their position
              <div key={at}>
                <Text>{line}</Text>
              </div>
            ))}
        </div>
      )}
      {(object.protected || pairs.length > 0) && (
        <div className="tags">
          {object.protected && <b className="tag">Protected</b>}
          {pairs.map(pair => (
            <Link key={pair} className="tag" to={`/${kind}s?find=${encodeURIComponent(pair)}`}>
              {tagOf(pair)}
            </Link>
          ))}
        </div>
      )}
    </div>
  );
}

export function EditMetadata(properties: Properties) {
  return (
    <DialogButton name="Edit details" call="MetadataService/Set" needs="operator">
      {close => <Edit {...properties} onClose={close} />}
    </DialogButton>
  );
}

function Edit({ kind, object, onChange, onClose }: Properties & { onClose: () => void }) {
  const [before] = useState(object);
  const [draft, change] = useValues(draftOf(before));
  const command = pairsError(draft.labels) ? [] : commandOf(kind, before, draft);
  useUnsaved(command.length > 0);
  return (
    <FormDialog
      title={`Edit the details of ${before.name}`}
      verb="Save"
      isReady={command.length > 0}
      command={command}
      submit={meta => set(kind, before, draft, meta).finally(onChange)}
      onClose={onClose}
    >
      <MetadataFields draft={draft} change={change} />
    </FormDialog>
  );
}

export function MetadataFields({ draft, change }: Values<MetadataDraft>) {
  return (
    <>
      <TextField
        label="Labels"
        placeholder="env=prod team=web"
        hint="KEY=VALUE, or KEY alone for a tag. Separate with spaces."
        why={pairsError(draft.labels)}
        value={draft.labels}
        onChange={labels => change({ labels })}
      />
      <TextField
        label="Description"
        lines
        value={draft.description}
        onChange={description => change({ description })}
      />
      <Check
        label="Protect against deletion and revert"
        value={draft.isProtected}
        onChange={isProtected => change({ isProtected })}
      />
    </>
  );
}
