import type { ReactNode } from "react";
import { Command } from "../ui/Command.tsx";
import { Dialog } from "../ui/Dialog.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { FaultText } from "./ActionButton.tsx";
import type { ActionResult, Meta } from "./action.ts";
import { useRun } from "./useRun.ts";

interface Properties {
  title: string;
  /** Label of the submit button. */
  verb: string;
  isReady: boolean;
  /** The equivalent `poolctl` arguments; empty to show no command. */
  command: readonly string[];
  submit: (meta: Meta) => Promise<ActionResult>;
  /** Runs after the server has accepted the call. Defaults to `onClose`. */
  onDone?: () => void;
  onClose: () => void;
  children: ReactNode;
}

/** A dialog whose form makes one change, with the equivalent command and the error message. */
export function FormDialog({ title, verb, isReady, command, submit, onDone, onClose, children }: Properties) {
  const run = useRun();
  const canSubmit = isReady && !run.isBusy;
  return (
    <Dialog title={<Text>{title}</Text>} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (canSubmit && (await run.run(submit))) (onDone ?? onClose)();
        }}
      >
        <div className="body">
          {children}
          {command.length > 0 && <Command line={quoted(["poolctl", ...command])} />}
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!canSubmit || undefined}>
            {run.isBusy ? `${verb}…` : run.fault ? "Try again" : verb}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
