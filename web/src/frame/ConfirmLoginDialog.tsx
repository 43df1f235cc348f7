import { useEffect, useState } from "react";
import { FormDialog } from "../actions/FormDialog.tsx";
import { client } from "../api/client.ts";
import { CONFIRMATION_MS } from "../api/gen/limits.ts";
import { ConfirmationService } from "../api/gen/pool/v1/login_pb.ts";
import { CONFIRM_PATH, CONFIRMED_CHANNEL } from "../api/oidc.ts";
import { useUser } from "../live/session.ts";
import { Dialog } from "../ui/Dialog.tsx";
import { TextField } from "../ui/Form.tsx";

const TITLE = "Confirm your login";
const REASON = `This action grants lasting access. A confirmation is valid for ${CONFIRMATION_MS / 60_000} minutes.`;

interface Properties {
  onEnd: (isConfirmed: boolean) => void;
}

export default function ConfirmLoginDialog({ onEnd }: Properties) {
  return useUser()?.oidc ? <AtProvider onEnd={onEnd} /> : <ByPassword onEnd={onEnd} />;
}

function ByPassword({ onEnd }: Properties) {
  const user = useUser();
  const [password, setPassword] = useState("");
  const [code, setCode] = useState("");
  const submit = async () => {
    // A one-time code cannot be reused.
    setCode("");
    await client(ConfirmationService).confirm({ password, code: code.replaceAll(" ", "") });
    return {};
  };
  return (
    <FormDialog
      title={TITLE}
      verb="Confirm"
      isReady={password !== ""}
      command={[]}
      submit={submit}
      onDone={() => onEnd(true)}
      onClose={() => onEnd(false)}
    >
      <p>{REASON}</p>
      <TextField
        label="Your password"
        type="password"
        autoComplete="current-password"
        value={password}
        onChange={setPassword}
      />
      {user?.hasTotp && (
        <TextField
          label="Code"
          hint="A new code from your authenticator app."
          inputMode="numeric"
          autoComplete="one-time-code"
          required
          value={code}
          onChange={setCode}
        />
      )}
    </FormDialog>
  );
}

/** The provider opens in another tab, so that the form in this tab keeps its input. */
function AtProvider({ onEnd }: Properties) {
  useEffect(() => {
    const channel = new BroadcastChannel(CONFIRMED_CHANNEL);
    channel.onmessage = () => onEnd(true);
    return () => channel.close();
  }, [onEnd]);
  return (
    <Dialog title={TITLE} onClose={() => onEnd(false)}>
      <div className="body">
        <p>{REASON}</p>
        <p>Log in again at your identity provider, in a new tab. The action then continues here.</p>
      </div>
      <div className="acts">
        <button type="button" className="btn" onClick={() => onEnd(false)}>
          Cancel
        </button>
        <button type="button" className="btn main" onClick={() => window.open(CONFIRM_PATH)}>
          Log in again
        </button>
      </div>
    </Dialog>
  );
}
