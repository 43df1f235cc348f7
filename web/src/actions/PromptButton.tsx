import { useState } from "react";
import { Command } from "../ui/Command.tsx";
import { Dialog } from "../ui/Dialog.tsx";
import { Select, TextField } from "../ui/Form.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { AlternativeCheck, Button, offerOf } from "./ActionButton.tsx";
import type { Prompt } from "./action.ts";
import { Consequences } from "./Consequences.tsx";
import { FaultText } from "./FaultText.tsx";
import { useDryRun } from "./useDryRun.ts";
import { useRun } from "./useRun.ts";

interface Properties<Target> {
  prompt: Prompt<Target>;
  target: Target;
  /** Values of a select field. Without them, the dialog has a text field. */
  options?: readonly string[];
}

/** The button of an action that prompts for one value, such as a name or a size. */
export function PromptButton<Target>({ prompt, target, options }: Properties<Target>) {
  const [isOpen, setOpen] = useState(false);
  const nothing = options?.length === 0 ? prompt.nothing : "";
  return (
    <>
      <Button
        name={prompt.name}
        call={prompt.call}
        needs={prompt.role}
        why={prompt.disabledReason(target) || nothing || ""}
        onClick={() => setOpen(true)}
      />
      {isOpen && (
        <PromptDialog prompt={prompt} target={target} options={options} onClose={() => setOpen(false)} />
      )}
    </>
  );
}

interface PromptDialogProperties<Target> {
  prompt: Prompt<Target>;
  target: Target;
  options: readonly string[] | undefined;
  onClose: () => void;
}

function PromptDialog<Target>({ prompt, target, options, onClose }: PromptDialogProperties<Target>) {
  const [answer, setAnswer] = useState(() => prompt.first(target) || (options?.[0] ?? ""));
  const [isAlternative, setAlternative] = useState(false);
  const run = useRun();
  const chosen = isAlternative && prompt.alternative ? prompt.alternative.by : prompt;
  const fieldError = answer ? (prompt.fieldError?.(answer, target) ?? "") : "";
  const isValid = Boolean(answer) && !fieldError;
  const dryRun = useDryRun(isValid && chosen.calls ? [chosen.calls(target, answer)] : [], run);
  const isReady = isValid && !run.isBusy && !dryRun.isRefused;
  const field = { label: prompt.label, value: answer, onChange: setAnswer };
  return (
    <Dialog title={<Text>{prompt.title(target)}</Text>} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (!isReady || !(await dryRun.approve())) return;
          if (await run.run(meta => chosen.run(target, answer, meta))) onClose();
        }}
      >
        <div className="body">
          <p>{typeof chosen.effect === "string" ? chosen.effect : chosen.effect(target)}</p>
          {options ? (
            <Select {...field} options={options.map(value => ({ value, label: value }))} />
          ) : (
            <TextField {...field} why={fieldError || undefined} required autoFocus />
          )}
          <AlternativeCheck
            offer={offerOf(prompt.alternative, [target], isAlternative, setAlternative)}
            dryRun={dryRun}
            fault={run.fault}
          />
          <Consequences dryRun={dryRun} fault={run.fault} />
          {isValid && <Command line={quoted(["poolctl", ...chosen.command(target, answer)])} />}
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main" aria-disabled={!isReady || undefined}>
            {run.isBusy ? `${prompt.name}…` : prompt.name}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
