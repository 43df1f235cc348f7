import { client } from "./client.ts";
import { OidcService } from "./gen/pool/v1/login_pb.ts";

/** The page that confirms a login at the provider, and the channel on which it reports success to the other tabs. */
export const CONFIRM_PATH = "/oidc/callback?confirm";
export const CONFIRMED_CHANNEL = "login-confirmed";

/** Key in session storage of the page that started the login. */
const START = "oidc-start";

/** Sends the browser to the identity provider. */
export async function beginOidc(): Promise<void> {
  const { origin, pathname, search } = location;
  const { url } = await client(OidcService).begin({ origin, confirm: pathname + search === CONFIRM_PATH });
  sessionStorage.setItem(START, pathname + search);
  location.assign(url);
}

/** Redeems the provider's response, and resolves with the path of the page that started the login. */
export async function finishOidc(): Promise<string> {
  const { origin, search } = location;
  // Keep the authorization code out of the browser history.
  history.replaceState(history.state, "", "/");
  await client(OidcService).finish({ origin, query: search.slice(1) });
  return sessionStorage.getItem(START) ?? "/";
}
