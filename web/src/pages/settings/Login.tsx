import { useState } from "react";
import { FaultText } from "../../actions/ActionButton.tsx";
import { useRun } from "../../actions/useRun.ts";
import { passwordCommandOf as commandOf, savePassword, saveTotp } from "../../actions/user.ts";
import type { User } from "../../api/gen/pool/v1/pool_pb.ts";
import { useLive } from "../../live/index.ts";
import { learnUser, useUser } from "../../live/session.ts";
import { base32 } from "../../ui/base32.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Check, TextField } from "../../ui/Form.tsx";
import { quoted } from "../../ui/shell.ts";

const PASSWORD_MIN = 10;
const SECRET_BYTES = 20;

/** Sets or removes a password; `who` is somebody else, for an admin. */
export function Password({ user, who }: { user: User; who?: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" className="btn" onClick={() => setOpen(true)}>
        {user.hasPassword ? "Change the password" : "Set a password"}
      </button>
      {isOpen && <SetPassword user={user} who={who ?? ""} onClose={() => setOpen(false)} />}
    </>
  );
}

function SetPassword({ user, who, onClose }: { user: User; who: string; onClose: () => void }) {
  const [password, setPassword] = useState("");
  const [again, setAgain] = useState("");
  const [current, setCurrent] = useState("");
  const [isRemoved, setRemoved] = useState(false);
  const me = useUser();
  const run = useRun();
  const isShort = password !== "" && [...password].length < PASSWORD_MIN;
  const isOther = again !== "" && again !== password;
  const isWhole = password !== "" && !isShort && again === password;
  const isReady = (isRemoved || isWhole) && !run.isBusy;
  const save = () =>
    run.run(async meta => {
      await savePassword(who, isRemoved ? "" : password, current, meta);
      await learnUser();
      return {};
    });
  return (
    <Dialog title={who ? `Password of ${who}` : "Your password"} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (isReady && (await save())) onClose();
        }}
      >
        <div className="body">
          <p>
            {isRemoved
              ? `${who || "You"} can no longer log in with a password. Other login sessions of the user end. The certificate still opens this console, with “poolctl web”.`
              : "It opens this console at every host. Other login sessions of the user end."}
          </p>
          {user.hasPassword && (
            <Check label="Remove the password instead" value={isRemoved} onChange={setRemoved} />
          )}
          {me?.hasPassword && (
            <TextField
              label={who ? "Your own password" : "Present password"}
              type="password"
              autoComplete="current-password"
              hint="Not needed if you came by poolctl web."
              value={current}
              onChange={setCurrent}
            />
          )}
          {!isRemoved && (
            <>
              <TextField
                label="New password"
                type="password"
                autoComplete="new-password"
                why={isShort ? `At least ${PASSWORD_MIN} characters` : undefined}
                value={password}
                onChange={setPassword}
              />
              <TextField
                label="New password again"
                type="password"
                autoComplete="new-password"
                why={isOther ? "This is another one" : undefined}
                value={again}
                onChange={setAgain}
              />
            </>
          )}
          <Command line={quoted(["poolctl", ...commandOf(who, isRemoved)])} />
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button
            type="submit"
            className={isRemoved ? "btn main kill" : "btn main"}
            aria-disabled={!isReady || undefined}
          >
            {isRemoved ? "Remove it" : "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** Codes of an authenticator app, which a login then needs, too. */
export function SecondFactor({ user }: { user: User }) {
  const [isOpen, setOpen] = useState(false);
  if (!user.hasPassword) return null;
  return (
    <>
      <button type="button" className="btn" onClick={() => setOpen(true)}>
        {user.hasTotp ? "Remove the second factor" : "Add a second factor"}
      </button>
      {isOpen && <SetSecondFactor user={user} onClose={() => setOpen(false)} />}
    </>
  );
}

function SetSecondFactor({ user, onClose }: { user: User; onClose: () => void }) {
  const pool = useLive(snapshot => snapshot.pool?.name ?? "pool");
  const [secret] = useState(() => crypto.getRandomValues(new Uint8Array(SECRET_BYTES)));
  const [code, setCode] = useState("");
  const [current, setCurrent] = useState("");
  const run = useRun();
  const key = base32(secret);
  const label = encodeURIComponent(`${pool}:${user.name}`);
  const uri = `otpauth://totp/${label}?secret=${key}&issuer=${encodeURIComponent(pool)}`;
  const save = () =>
    run.run(async meta => {
      await saveTotp(user.hasTotp ? new Uint8Array() : secret, code, current, meta);
      await learnUser();
      return {};
    });
  return (
    <Dialog title={user.hasTotp ? "Remove the second factor?" : "Add a second factor"} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (!run.isBusy && (await save())) onClose();
        }}
      >
        <div className="body">
          {user.hasTotp ? (
            <p>From then on the password alone logs you in.</p>
          ) : (
            <>
              <p>
                Add an entry to your authenticator app with this key, or{" "}
                <a href={uri}>open it in an app on this device</a>.
              </p>
              <p>
                <code className="wrap">{key.match(/.{4}/g)?.join(" ")}</code>
              </p>
              <TextField
                label="Code that the app shows"
                inputMode="numeric"
                autoComplete="one-time-code"
                required
                value={code}
                onChange={setCode}
              />
            </>
          )}
          <TextField
            label="Your password"
            type="password"
            autoComplete="current-password"
            hint="Not needed if you came by poolctl web."
            value={current}
            onChange={setCurrent}
          />
          <FaultText fault={run.fault} />
        </div>
        <div className="acts">
          <button type="button" className="btn" onClick={onClose}>
            Cancel
          </button>
          <button type="submit" className="btn main">
            {user.hasTotp ? "Remove it" : "Add it"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
