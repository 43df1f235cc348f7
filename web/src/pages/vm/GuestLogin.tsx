import { useState } from "react";
import { Button } from "../../actions/ActionButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { useRun } from "../../actions/useRun.ts";
import { addLogin, commandOf, type GuestLogin as Draft, fieldErrorOf } from "../../actions/vm/guest.ts";
import type { Vm } from "../../api/model.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Choice, TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";
import { Text } from "../../ui/Text.tsx";

/** The button that sets a password or SSH key in a running guest. */
export function GuestLogin({ vm, user }: { vm: Vm; user: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button
        name="Set guest credentials"
        call="VmService/ChangeGuest"
        needs="operator"
        onClick={() => setOpen(true)}
      />
      {isOpen && <Add vm={vm} user={user} onClose={() => setOpen(false)} />}
    </>
  );
}

const KINDS = [
  { value: "keys", label: "SSH key", note: "added to the user's existing keys" },
  { value: "password", label: "Password", note: "replaces the current password" },
];

function Add({ vm, user, onClose }: { vm: Vm; user: string; onClose: () => void }) {
  const [draft, setDraft] = useState<Draft>({ kind: "keys", user, text: "" });
  const run = useRun();
  const fieldError = fieldErrorOf(draft);
  const isReady = Boolean(draft.user && draft.text) && !fieldError && !run.isBusy;
  const type = (text: string) => setDraft(now => ({ ...now, text }));
  return (
    <Dialog
      title={
        <>
          Set guest credentials for <Text>{vm.name}</Text>
        </>
      }
      onClose={onClose}
    >
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (isReady && (await run.run(meta => addLogin(vm, draft, meta)))) onClose();
        }}
      >
        <div className="body">
          <TextField
            label="Guest user"
            value={draft.user}
            onChange={name => setDraft(now => ({ ...now, user: name }))}
            required
            autoFocus
          />
          <Choice
            label="Type"
            options={KINDS}
            value={draft.kind}
            onChange={kind => setDraft(now => ({ ...now, kind: kind as Draft["kind"], text: "" }))}
          />
          {draft.kind === "keys" ? (
            <TextField
              label="SSH keys"
              lines
              placeholder="ssh-ed25519 AAAA… ann@laptop"
              why={fieldError || undefined}
              value={draft.text}
              onChange={type}
            />
          ) : (
            <TextField
              label="New password"
              type="password"
              autoComplete="new-password"
              value={draft.text}
              onChange={type}
            />
          )}
          <Command line={quoted(["poolctl", ...commandOf(vm, draft)])} />
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!isReady || undefined}>
            {run.fault ? "Try again" : "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
