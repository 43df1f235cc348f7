import { lazy, Suspense, useState } from "react";
import { passwordCommandOf as commandOf, savePassword, saveTotp } from "../../actions/admin/user.ts";
import { FaultText } from "../../actions/FaultText.tsx";
import { useRun } from "../../actions/useRun.ts";
import { PASSWORD_CHARS_MIN } from "../../api/gen/limits.ts";
import type { User } from "../../api/gen/pool/v1/pool_pb.ts";
import { useLive } from "../../live/index.ts";
import { loadUser, useUser } from "../../live/session.ts";
import { base32 } from "../../ui/base32.ts";
import { Command } from "../../ui/Command.tsx";
import { Dialog } from "../../ui/Dialog.tsx";
import { Check, TextField } from "../../ui/Form.tsx";
import { Loading } from "../../ui/Notice.tsx";
import { quoted } from "../../ui/shell.ts";

const QrCode = lazy(() => import("../../ui/QrCode.tsx"));

const SECRET_BYTES = 20;

/** Sets or removes a password. An admin passes `who` to change another user's password. */
export function Password({ user, who }: { user: User; who?: string }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" className="btn" onClick={() => setOpen(true)}>
        {user.hasPassword ? "Change password" : "Set password"}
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
  const isShort = password !== "" && [...password].length < PASSWORD_CHARS_MIN;
  const isOther = again !== "" && again !== password;
  const isWhole = password !== "" && !isShort && again === password;
  const isReady = (isRemoved || isWhole) && !run.isBusy;
  const save = () =>
    run.run(async meta => {
      await savePassword(who, isRemoved ? "" : password, current, meta);
      await loadUser();
      return {};
    });
  return (
    <Dialog title={who ? `Password for ${who}` : "Your password"} onClose={onClose}>
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (isReady && (await save())) onClose();
        }}
      >
        <div className="body">
          <p>
            {isRemoved
              ? `${who || "You"} can no longer log in with a password, and the user's other sessions end. “poolctl web” still works with the certificate.`
              : "The password is valid on every host. The user's other sessions end."}
          </p>
          {user.hasTotp && (
            <p>
              {isRemoved
                ? "The second factor is removed with the password. To restore the login, set a new password afterwards."
                : "The second factor is kept. To reset a lost second factor, remove the password, then set a new one."}
            </p>
          )}
          {user.hasPassword && <Check label="Remove the password" value={isRemoved} onChange={setRemoved} />}
          {me?.hasPassword && (
            <TextField
              label={who ? "Your password" : "Current password"}
              type="password"
              autoComplete="current-password"
              hint="Not required if you opened the console with “poolctl web”."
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
                why={isShort ? `At least ${PASSWORD_CHARS_MIN} characters` : undefined}
                value={password}
                onChange={setPassword}
              />
              <TextField
                label="Confirm password"
                type="password"
                autoComplete="new-password"
                why={isOther ? "The passwords do not match" : undefined}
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
            {isRemoved ? "Remove" : "Save"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

/** Enables or disables two-factor authentication (TOTP). */
export function SecondFactor({ user }: { user: User }) {
  const [isOpen, setOpen] = useState(false);
  if (!user.hasPassword) return null;
  return (
    <>
      <button type="button" className="btn" onClick={() => setOpen(true)}>
        {user.hasTotp ? "Disable two-factor authentication" : "Enable two-factor authentication"}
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
      await loadUser();
      return {};
    });
  return (
    <Dialog
      title={user.hasTotp ? "Disable two-factor authentication?" : "Enable two-factor authentication"}
      onClose={onClose}
    >
      <form
        onSubmit={async event => {
          event.preventDefault();
          if (!run.isBusy && (await save())) onClose();
        }}
      >
        <div className="body">
          {user.hasTotp ? (
            <p>You will log in with your password only.</p>
          ) : (
            <>
              <p>
                Scan the code with your authenticator app, enter the key below, or{" "}
                <a href={uri}>open it in an app on this device</a>.
              </p>
              <Suspense fallback={<Loading rows={5} />}>
                <QrCode text={uri} />
              </Suspense>
              <p>
                <code className="wrap">{key.match(/.{4}/g)?.join(" ")}</code>
              </p>
              <TextField
                label="Verification code"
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
            hint="Not required if you opened the console with “poolctl web”."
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
            {user.hasTotp ? "Disable" : "Enable"}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
