import type { ReactNode } from "react";
import type { Call } from "../api/call.ts";
import { Command } from "../ui/Command.tsx";
import { Dialog } from "../ui/Dialog.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import type { ActionResult, Meta } from "./action.ts";
import { Consequences } from "./Consequences.tsx";
import { FaultText } from "./FaultText.tsx";
import { useDryRun } from "./useDryRun.ts";
import { useRun } from "./useRun.ts";

interface Properties {
  title: string;
  /** Label of the submit button. */
  verb: string;
  isReady: boolean;
  /** The equivalent `poolctl` arguments; empty to show no command. */
  command: readonly string[];
  /** The call that `submit` makes, if the pool can try it in a dry run. */
  call?: Call | undefined;
  submit: (meta: Meta) => Promise<ActionResult>;
  /** Runs after the server has accepted the call. Defaults to `onClose`. */
  onDone?: () => void;
  onClose: () => void;
  children: ReactNode;
}

/** A dialog whose form makes one change, with the equivalent command and the error message. */
export function FormDialog({
  title,
  verb,
  isReady,
  command,
  call,
  submit,
  onDone,
  onClose,
  children,
}: Properties) {
  const run = useRun();
  const dryRun = useDryRun(isReady && call ? [[call]] : [], run);
  const canSubmit = isReady && !run.isBusy && !dryRun.isRefused;
  return (
    <Dialog title={<Text>{title}</Text>} isBusy={run.isBusy} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (canSubmit && (await dryRun.approve()) && (await run.run(submit))) (onDone ?? onClose)();
        }}
      >
        <div className="body">
          {children}
          <Consequences dryRun={dryRun} fault={run.fault} />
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
