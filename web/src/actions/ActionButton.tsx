import { type ReactNode, useState } from "react";
import type { Fault } from "../api/errors.ts";
import { useContact, useLive } from "../live/index.ts";
import { forbidden, type Role, useUser } from "../live/session.ts";
import { Command } from "../ui/Command.tsx";
import { Dialog } from "../ui/Dialog.tsx";
import { Check, TextField } from "../ui/Form.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import type { Action, Confirmation, Overrule } from "./action.ts";
import { type Run, useRun } from "./useRun.ts";

export function FaultText({ fault }: { fault: Fault | undefined }) {
  if (!fault) return null;
  return (
    <div className="fault" role="alert">
      <b>
        <Text>{fault.message}</Text>
      </b>{" "}
      {fault.remedy && <Text>{fault.remedy}</Text>}
    </div>
  );
}

/** Why nothing can be changed at all; empty: it can. */
function useStandstill(): string {
  const isSilent = useContact().state === "silent";
  const isHeld = useLive(pool => pool.stateAgeMs > 0);
  return isSilent ? "The host does not answer" : isHeld ? "Too few hosts answer to change anything" : "";
}

interface ButtonProperties {
  name: string;
  call: string;
  needs: Role;
  /** Why not now; empty: it is possible. */
  why?: string;
  /** The same on the command line, for whoever rests the pointer on the button. */
  command?: string;
  kind?: string;
  isBusy?: boolean;
  onClick: () => void;
}

/** A button that stays where it is when it can't be used, and says why. */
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
  const standstill = useStandstill();
  const reason = forbidden(call, needs, user) || standstill || why;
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

/** Lines that a tooltip has room for. */
const LINES_MAX = 10;

/** What a shell would run; empty where `poolctl` has no such command. */
export const commandLines = (commands: readonly (readonly string[])[]): string =>
  commands
    .slice(0, LINES_MAX)
    .flatMap(words => (words.length > 0 ? quoted(["poolctl", ...words]) : []))
    .join("\n");

interface Properties<Target> {
  action: Action<Target>;
  target: Target;
  kind?: string;
  /** More about what will happen, for its question. */
  children?: ReactNode;
}

/** The button of an action, with its question and what went wrong. */
export function ActionButton<Target>({ action, target, kind, children }: Properties<Target>) {
  const [isOpen, setOpen] = useState(false);
  const [isOverruled, setOverruled] = useState(false);
  const run = useRun();
  const chosen = isOverruled && action.overrule ? action.overrule.by : action;
  const start = () => run.run(meta => chosen.run(target, meta));
  const close = () => {
    setOpen(false);
    setOverruled(false);
  };
  return (
    <>
      <Button
        name={action.name}
        call={action.call}
        needs={action.role}
        why={action.refuses(target)}
        command={commandLines([action.command(target)])}
        kind={kind ?? (action.isHarmful ? "kill" : "")}
        isBusy={run.isBusy}
        onClick={() => (action.confirm ? setOpen(true) : void start())}
      />
      {isOpen && action.confirm ? (
        <Confirm
          confirmation={(chosen.confirm ?? action.confirm)(target)}
          name={action.name}
          isHarmful={action.isHarmful ?? false}
          run={run}
          commands={[chosen.command(target)]}
          onYes={async () => (await start()) && close()}
          onClose={close}
        >
          {children}
          {action.overrule?.when?.(target) !== false && (
            <Insist
              overrule={action.overrule}
              fault={run.fault}
              value={isOverruled}
              onChange={setOverruled}
            />
          )}
        </Confirm>
      ) : (
        <FaultText fault={run.fault} />
      )}
    </>
  );
}

interface InsistProperties {
  overrule: Overrule<unknown> | undefined;
  fault: Fault | undefined;
  value: boolean;
  onChange: (value: boolean) => void;
}

/** The choice of another way, or once the pool has refused, to go on all the same. */
export function Insist({ overrule, fault, value, onChange }: InsistProperties) {
  if (!overrule || !(value || !overrule.reason || fault?.reason === overrule.reason)) return null;
  return <Check label={overrule.label} value={value} onChange={onChange} />;
}

interface ConfirmProperties {
  confirmation: Confirmation;
  name: string;
  isHarmful: boolean;
  run: Pick<Run, "isBusy" | "fault">;
  commands: readonly (readonly string[])[];
  onYes: () => void;
  onClose: () => void;
  children?: ReactNode;
}

/** Says what will happen, and wants a name typed for what can't be undone. */
export function Confirm({
  confirmation,
  name,
  isHarmful,
  run,
  commands,
  onYes,
  onClose,
  children,
}: ConfirmProperties) {
  const [typed, setTyped] = useState("");
  const isReady = !run.isBusy && (!confirmation.typed || typed === confirmation.typed);
  return (
    <Dialog title={<Text>{confirmation.title}</Text>} onClose={onClose}>
      <form
        onSubmit={event => {
          event.preventDefault();
          if (isReady) onYes();
        }}
      >
        <div className="body">
          {confirmation.effects.map(effect => (
            <p key={effect}>
              <Text>{effect}</Text>
            </p>
          ))}
          {children}
          {confirmation.typed && (
            <TextField
              label={`Type “${confirmation.typed}” to go on`}
              value={typed}
              onChange={setTyped}
              autoComplete="off"
            />
          )}
          <details>
            <summary className="soft">The same on the command line</summary>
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
            className={isHarmful ? "btn main kill" : "btn main"}
            aria-disabled={!isReady || undefined}
          >
            {run.fault && !run.isBusy ? "Try again" : name}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
