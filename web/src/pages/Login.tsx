import { useState } from "react";
import { FaultText } from "../actions/FaultText.tsx";
import { client } from "../api/client.ts";
import { type Fault, faultOf } from "../api/errors.ts";
import { OidcService } from "../api/gen/pool/v1/login_pb.ts";
import { SessionService } from "../api/gen/pool/v1/session_pb.ts";
import { beginOidc } from "../api/oidc.ts";
import { useQuery } from "../api/useQuery.ts";
import { restartStream, useTitle } from "../live/index.ts";
import { TextField } from "../ui/Form.tsx";
import { Text } from "../ui/Text.tsx";

/** The login page. The session is stored in a cookie and is valid on every host. */
export default function Login() {
  useTitle("Log in");
  const [user, setUser] = useState("");
  const [password, setPassword] = useState("");
  const [code, setCode] = useState("");
  const [wantsCode, setWantsCode] = useState(false);
  const [fault, setFault] = useState<Fault>();
  const [isBusy, setBusy] = useState(false);

  const submit = async () => {
    if (isBusy) return;
    setBusy(true);
    setFault(undefined);
    try {
      await client(SessionService).login({ user, password, code: code.replaceAll(" ", "") });
      restartStream();
    } catch (error) {
      const found = faultOf(error);
      if (found.reason === "CODE_MISSING") setWantsCode(true);
      else setFault(found);
      // A one-time code cannot be reused.
      setCode("");
    } finally {
      setBusy(false);
    }
  };
  return (
    <main className="login">
      <h1>Log in</h1>
      <ProviderLogin />
      <form
        className="form"
        style={{ margin: "24px 0" }}
        onSubmit={event => {
          event.preventDefault();
          void submit();
        }}
      >
        <TextField
          label="User"
          name="username"
          autoComplete="username"
          required
          autoFocus
          value={user}
          onChange={setUser}
        />
        <TextField
          label="Password"
          name="password"
          type="password"
          autoComplete="current-password"
          required
          value={password}
          onChange={setPassword}
        />
        {wantsCode && (
          <TextField
            label="Code"
            hint="The six-digit code from your authenticator app."
            inputMode="numeric"
            autoComplete="one-time-code"
            required
            autoFocus
            value={code}
            onChange={setCode}
          />
        )}
        <FaultText fault={fault} />
        <div className="acts">
          <button type="submit" className="btn main" aria-disabled={isBusy || undefined}>
            {isBusy ? "Log in…" : "Log in"}
          </button>
        </div>
      </form>
      <p className="soft">
        No password yet? Set one with <code>poolctl user password</code>. Or run <code>poolctl web</code> on
        your own computer to open this console with your certificate.
      </p>
    </main>
  );
}

/** The button for single sign-on, if the pool has an identity provider. */
function ProviderLogin() {
  const name = useQuery(signal => client(OidcService).provider({}, { signal }), []).value?.displayName;
  const [fault, setFault] = useState<Fault>();
  if (!name) return null;
  return (
    <div className="provider">
      <button
        type="button"
        className="btn main"
        onClick={() => beginOidc().catch(error => setFault(faultOf(error)))}
      >
        Continue with <Text>{name}</Text>
      </button>
      <FaultText fault={fault} />
    </div>
  );
}
