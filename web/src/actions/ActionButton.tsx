import { type ReactNode, useState } from "react";
import type { Trial } from "../api/call.ts";
import type { Fault } from "../api/errors.ts";
import { useConnection, useLive } from "../live/index.ts";
import { forbidden, type Role, useUser } from "../live/session.ts";
import { Command } from "../ui/Command.tsx";
import { Dialog } from "../ui/Dialog.tsx";
import { Check, TextField } from "../ui/Form.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { type Action, type Alternative, type Confirmation, commandsOf } from "./action.ts";
import { Consequences } from "./Consequences.tsx";
import { FaultText } from "./FaultText.tsx";
import { type DryRun, useDryRun } from "./useDryRun.ts";
import { type Run, useRun } from "./useRun.ts";

/** Returns the reason why no change is possible now, or "" if changes are possible. */
function useReadOnlyReason(): string {
  const isSilent = useConnection().state === "silent";
  const isHeld = useLive(pool => pool.stateAgeMs > 0);
  return isSilent
    ? "The host is not responding"
    : isHeld
      ? "The pool has no quorum, so changes are not possible"
      : "";
}

interface ButtonProperties {
  name: string;
  call: string;
  needs: Role;
  /** Reason why the button is disabled; empty if it is enabled. */
  why?: string;
  /** Equivalent command, shown as the tooltip. */
  command?: string;
  kind?: string;
  isBusy?: boolean;
  onClick: () => void;
}

/** A button that stays visible when disabled and shows the reason as its tooltip. */
export function Button({
  name,
  call,
  needs,
  why = "",
  command = "",
  kind = "",
  isBusy = false,
  onClick,
}: ButtonProperties) {
  const user = useUser();
  const readOnlyReason = useReadOnlyReason();
  const reason = forbidden(call, needs, user) || readOnlyReason || why;
  return (
    <button
      type="button"
      className={`btn ${kind}`}
      aria-disabled={reason || isBusy ? true : undefined}
      title={reason || command || undefined}
      aria-description={reason || undefined}
      onClick={() => !reason && !isBusy && onClick()}
    >
      {isBusy ? `${name}…` : name}
    </button>
  );
}

/** Maximum number of commands in a tooltip. */
const LINES_MAX = 10;

/** Formats commands as shell lines, skipping actions that have no `poolctl` equivalent. */
export const commandLines = (commands: readonly (readonly string[])[]): string =>
  commands
    .slice(0, LINES_MAX)
    .flatMap(words => (words.length > 0 ? quoted(["poolctl", ...words]) : []))
    .join("\n");

interface Properties<Target> {
  action: Action<Target>;
  target: Target;
  kind?: string;
  /** Extra content for the confirmation dialog. */
  children?: ReactNode;
}

/** The button of an action, with its confirmation dialog and error message. */
export function ActionButton<Target>({ action, target, kind, children }: Properties<Target>) {
  const [isOpen, setOpen] = useState(false);
  const [isAlternative, setAlternative] = useState(false);
  const run = useRun();
  const chosen = isAlternative && action.alternative ? action.alternative.by : action;
  const start = () => run.run(meta => chosen.run(target, meta));
  const close = () => {
    setOpen(false);
    setAlternative(false);
  };
  return (
    <>
      <Button
        name={action.name}
        call={action.call}
        needs={action.role}
        why={action.disabledReason(target)}
        command={commandLines([action.command(target)])}
        kind={kind ?? (action.isDestructive ? "kill" : "")}
        isBusy={run.isBusy}
        onClick={() => (action.confirm ? setOpen(true) : void start())}
      />
      {isOpen && action.confirm ? (
        <Confirm
          confirmation={(chosen.confirm ?? action.confirm)(target)}
          name={action.name}
          isDestructive={action.isDestructive ?? false}
          run={run}
          commands={commandsOf(chosen, target)}
          trial={chosen.calls ? [chosen.calls(target)] : []}
          alternative={offerOf(action.alternative, [target], isAlternative, setAlternative)}
          onYes={async () => (await start()) && close()}
          onClose={close}
        >
          {children}
        </Confirm>
      ) : (
        <FaultText fault={run.fault} />
      )}
    </>
  );
}

/** An alternative with the state of its checkbox. */
interface Offer extends Pick<Alternative<unknown>, "reason" | "label"> {
  value: boolean;
  onChange: (value: boolean) => void;
}

/** Returns the alternative if it applies to any of the targets. */
export const offerOf = <Target,>(
  alternative: Alternative<unknown, Target> | undefined,
  targets: readonly Target[],
  value: boolean,
  onChange: Offer["onChange"],
): Offer | undefined =>
  alternative && (value || targets.some(target => alternative.when?.(target) !== false))
    ? { ...alternative, value, onChange }
    : undefined;

interface AlternativeCheckProperties {
  offer: Offer | undefined;
  dryRun: DryRun;
  fault: Fault | undefined;
}

/** The checkbox that selects an action's alternative, such as forcing it after a refusal. */
export function AlternativeCheck({ offer, dryRun, fault }: AlternativeCheckProperties) {
  if (!offer) return null;
  const { reason, label, value, onChange } = offer;
  const isDue = [fault, ...dryRun.refusals].some(refusal => refusal?.reason === reason);
  // The checkbox must not vanish while the dry run for its other state is pending.
  const isRechecking = dryRun.isPending && dryRun.consequences.length > 0;
  return (
    (value || !reason || isDue || isRechecking) && <Check label={label} value={value} onChange={onChange} />
  );
}

interface ConfirmProperties {
  confirmation: Confirmation;
  name: string;
  isDestructive: boolean;
  run: Pick<Run, "isBusy" | "fault">;
  commands: readonly (readonly string[])[];
  trial?: Trial;
  alternative?: Offer | undefined;
  onYes: () => void;
  onClose: () => void;
  children?: ReactNode;
}

/** A confirmation dialog. For irreversible actions, the user must type the object's name. */
export function Confirm({
  confirmation,
  name,
  isDestructive,
  run,
  commands,
  trial = [],
  alternative,
  onYes,
  onClose,
  children,
}: ConfirmProperties) {
  const [typed, setTyped] = useState("");
  const dryRun = useDryRun(trial, run);
  const isTyped = !confirmation.typed || typed === confirmation.typed;
  const isReady = !run.isBusy && !dryRun.isRefused && isTyped;
  return (
    <Dialog title={<Text>{confirmation.title}</Text>} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (isReady && (await dryRun.approve())) onYes();
        }}
      >
        <div className="body">
          {confirmation.effects.map(effect => (
            <p key={effect}>
              <Text>{effect}</Text>
            </p>
          ))}
          {children}
          <AlternativeCheck offer={alternative} dryRun={dryRun} fault={run.fault} />
          <Consequences dryRun={dryRun} fault={run.fault} />
          {confirmation.typed && !dryRun.isRefused && (
            <TextField
              label={`Type “${confirmation.typed}” to confirm`}
              value={typed}
              onChange={setTyped}
              autoComplete="off"
            />
          )}
          <details>
            <summary className="soft">Equivalent command</summary>
            {commands.map(words => (
              <Command key={words.join(" ")} line={quoted(["poolctl", ...words])} />
            ))}
          </details>
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button
            type="submit"
            className={isDestructive ? "btn main kill" : "btn main"}
            aria-disabled={!isReady || dryRun.isPending || undefined}
          >
            {run.fault && !run.isBusy ? "Try again" : name}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
