import { useState } from "react";
import type { Task } from "../api/model.ts";
import { useLive } from "../live/index.ts";
import { Select, TextField } from "../ui/Form.tsx";
import { count, list } from "../ui/format.ts";
import { Strip } from "../ui/Notice.tsx";
import { Text } from "../ui/Text.tsx";
import { Button, Confirm, commandLines, offerOf } from "./ActionButton.tsx";
import { type Action, type BulkPrompt, commandsOf, type Meta } from "./action.ts";
import { FaultText } from "./FaultText.tsx";
import { type BulkResult, useBulk } from "./useBulk.ts";

interface Selection<Target> {
  targets: readonly Target[];
  noun: string;
  /** Must clear the selection, which removes the button. */
  onDone: (result: BulkResult) => void;
}

/** Maximum number of names in a dialog. */
const NAMES_MAX = 20;
const REASONS_MAX = 3;

/** Finds the selected rows that an action applies to, and describes them and the others. */
function applicable<Target extends { name: string }>(
  action: Pick<Action<Target>, "disabledReason">,
  targets: readonly Target[],
) {
  const able = targets.filter(target => !action.disabledReason(target));
  const reasons = targets.map(action.disabledReason).filter(Boolean);
  const [reason = ""] = reasons;
  const effects = [
    list(
      able.map(each => each.name),
      NAMES_MAX,
    ),
  ];
  if (reason)
    effects.push(
      `${reasons.length} skipped: ${reasons.slice(0, REASONS_MAX).join("; ")}${reasons.length > REASONS_MAX ? "; …" : "."}`,
    );
  return { able, effects, why: able.length > 0 ? "" : reason };
}

/** Runs one action on all selected rows. */
export function BulkActionButton<Target extends { name: string }>({
  action,
  targets,
  noun,
  onDone,
}: Selection<Target> & { action: Action<Target> }) {
  const [isOpen, setOpen] = useState(false);
  const [isAlternative, setAlternative] = useState(false);
  const chosen = isAlternative && action.alternative ? action.alternative.by : action;
  const { calls } = chosen;
  const bulk = useBulk<Target>(onDone);
  const { able, effects, why } = applicable(action, targets);
  const what = count(able.length, noun);
  const start = () => void bulk.start(chosen, able);
  const asked = able[0] && chosen.confirm?.(able[0]);
  const confirmation =
    asked && targets.length > 1
      ? {
          title: `${action.name} ${what}?`,
          effects,
          ...(asked.typed ? { typed: `${action.name.toLowerCase()} ${what}` } : {}),
        }
      : asked;
  return (
    <>
      <Button
        name={action.name}
        call={action.call}
        needs={action.role}
        why={why}
        command={commandLines(able.map(action.command))}
        kind={action.isDestructive ? "kill" : ""}
        isBusy={bulk.isBusy}
        onClick={() => (confirmation ? setOpen(true) : start())}
      />
      {isOpen && confirmation ? (
        <Confirm
          confirmation={confirmation}
          name={action.name}
          isDestructive={action.isDestructive ?? false}
          run={bulk}
          commands={able.flatMap(target => commandsOf(chosen, target))}
          trial={calls ? able.map(calls) : []}
          alternative={offerOf(action.alternative, able, isAlternative, setAlternative)}
          onYes={start}
          onClose={() => {
            setOpen(false);
            setAlternative(false);
          }}
        />
      ) : (
        <FaultText fault={bulk.fault} />
      )}
    </>
  );
}

interface PromptProperties<Target> extends Selection<Target> {
  prompt: BulkPrompt<Target>;
  /** Values of a select field. Without them, the dialog has a text field. */
  options?: readonly { value: string; label: string }[];
  /** Reason why the button is disabled for any selection. */
  why?: string;
}

/** Prompts for one value, and runs an action with it on all selected rows. */
export function BulkPromptButton<Target extends { name: string }>({
  prompt,
  options,
  why,
  targets,
  noun,
  onDone,
}: PromptProperties<Target>) {
  const [isOpen, setOpen] = useState(false);
  const [answer, setAnswer] = useState("");
  const bulk = useBulk<Target>(onDone);
  const found = applicable(prompt, targets);
  const error = prompt.fieldError?.(answer);
  const field = { label: prompt.label, hint: prompt.effect, value: answer, onChange: setAnswer };
  const command = (target: Target) => prompt.command(target, answer);
  const run = (target: Target, meta: Meta) => prompt.run(target, answer, meta);
  const open = () => {
    setAnswer(prompt.first?.() ?? options?.[0]?.value ?? "");
    setOpen(true);
  };
  return (
    <>
      <Button
        name={prompt.name}
        call={prompt.call}
        needs={prompt.role}
        why={why || found.why}
        isBusy={bulk.isBusy}
        onClick={open}
      />
      {isOpen ? (
        <Confirm
          confirmation={{ title: `${prompt.name} ${count(found.able.length, noun)}`, effects: found.effects }}
          name={prompt.name}
          isDestructive={false}
          run={bulk}
          commands={found.able.map(command)}
          onYes={() => !error && void bulk.start({ name: prompt.name, run, command }, found.able)}
          onClose={() => setOpen(false)}
        >
          {options ? (
            <Select {...field} options={options} />
          ) : (
            <TextField {...field} why={answer && error} required />
          )}
        </Confirm>
      ) : (
        <FaultText fault={bulk.fault} />
      )}
    </>
  );
}

/** Follows the tasks of a bulk action, and names those that fail. */
export function BulkProgress({
  result: { name, results },
  onClose,
}: {
  result: BulkResult;
  onClose: () => void;
}) {
  const ids = new Set(results.flatMap(each => each.task ?? []));
  // Remember ended tasks, because the stream drops them after some minutes.
  const [ended] = useState(() => new Map<bigint, Task>());
  const current = useLive(pool => pool.tasks);
  for (const task of current) if (ids.has(task.id) && task.state !== "running") ended.set(task.id, task);
  const tasks = [...ended.values()].filter(task => ids.has(task.id));
  const failed = tasks.filter(task => task.state !== "done");
  const done = results.length - ids.size + tasks.length - failed.length;
  return (
    <Strip kind={failed.length > 0 ? "w" : "n"}>
      <span>
        {name}: {done} of {results.length} done{failed.length > 0 && `, ${failed.length} failed`}.
        {failed.slice(0, NAMES_MAX).map(task => (
          <span key={task.id}>
            <br />
            <Text>{`${task.objects[0]}: ${task.error || task.state}`}</Text>
          </span>
        ))}
      </span>
      <button type="button" className="link" onClick={onClose}>
        Dismiss
      </button>
    </Strip>
  );
}
