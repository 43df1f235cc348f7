import { FaultText } from "../actions/FaultText.tsx";
import { beginOidc, CONFIRM_PATH, CONFIRMED_CHANNEL, finishOidc } from "../api/oidc.ts";
import { useQuery } from "../api/useQuery.ts";
import { useTitle } from "../live/index.ts";

/** Resolves with true after a confirmation. Otherwise the browser leaves the page. */
async function advance(): Promise<boolean> {
  if (location.pathname + location.search === CONFIRM_PATH) {
    await beginOidc();
    return false;
  }
  const path = await finishOidc();
  if (path !== CONFIRM_PATH) {
    location.replace(location.origin + path);
    return false;
  }
  new BroadcastChannel(CONFIRMED_CHANNEL).postMessage("");
  window.close();
  return true;
}

/** An authorization code can be redeemed only once, however often the page is mounted. */
let step: Promise<boolean> | undefined;

/** The page between the console and the identity provider. */
export default function Oidc() {
  useTitle("Log in");
  const { value: isConfirmed, fault } = useQuery(() => (step ??= advance()), []);
  return (
    <main className="login">
      <h1>{fault ? "Login failed" : isConfirmed ? "Login confirmed" : "Logging in"}</h1>
      {isConfirmed && <p>You can close this tab.</p>}
      <FaultText fault={fault} />
      {fault && (
        <a className="btn" href="/">
          Back to the console
        </a>
      )}
    </main>
  );
}
