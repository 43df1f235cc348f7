import { useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { useDraft } from "../../actions/useDraft.ts";
import { useRun } from "../../actions/useRun.ts";
import { commandOf, draftOf, fieldErrorsOf, set } from "../../actions/volume/volumeSettings.ts";
import type { Volume } from "../../api/model.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

/** The button that edits a volume's name, replica count and I/O limits. */
export function Settings({ volume }: { volume: Volume }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button name="Edit settings" call="VolumeService/Set" needs="operator" onClick={() => setOpen(true)} />
      {isOpen && <EditDialog volume={volume} onClose={() => setOpen(false)} />}
    </>
  );
}

function EditDialog({ volume, onClose }: { volume: Volume; onClose: () => void }) {
  const { changes, isReady, field } = useDraft(draftOf(volume), fieldErrorsOf);
  const run = useRun();
  const canSave = isReady && !run.isBusy;
  return (
    <Dialog
      title={
        <>
          Settings of <Text>{volume.name}</Text>
        </>
      }
      onClose={onClose}
    >
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (canSave && (await run.run(meta => set(volume.name, changes, meta)))) onClose();
        }}
      >
        <div className="body">
          <p>Changes apply immediately, even while a VM uses the volume.</p>
          <TextField label="Name" autoFocus {...field("name")} />
          <TextField label="Replicas" inputMode="numeric" {...field("replicas")} />
          <div className="sizes">
            <TextField
              label="IOPS limit"
              hint="Leave empty for no limit."
              inputMode="numeric"
              {...field("operations")}
            />
            <TextField
              label="Bandwidth limit"
              hint="For example, 100 MiB/s. Leave empty for no limit."
              {...field("bandwidth")}
            />
          </div>
          {isReady && <Command line={quoted(["poolctl", ...commandOf(volume.name, changes)])} />}
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!canSave || undefined}>
            {run.fault ? "Try again" : "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
