// Runs the package oidc-provider over https, and plays one browser for each user. See tests/src/servers/oidc.rs.
import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const [packages, redirect, secret] = process.argv.slice(2);
const { default: Provider } = await import(createRequire(`${packages}/`).resolve("oidc-provider"));
// Standard output carries the answers, so the package's notices are dropped.
console.info = console.warn = () => {};

const server = createServer({ cert: readFileSync("cert.pem"), key: readFileSync("key.pem") });
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `https://127.0.0.1:${server.address().port}`;
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
const accounts = new Map();
const provider = new Provider(issuer, {
  clients: [{ client_id: "pool", client_secret: secret, redirect_uris: [redirect] }],
  claims: { openid: ["sub"], profile: ["preferred_username"], groups: ["groups"] },
  jwks: { keys: [key] },
  pkce: { required: () => true },
  findAccount: (_, accountId) => ({ accountId, claims: () => accounts.get(accountId).claims }),
});
server.on("request", provider.callback());

/** Follows redirects and submits the login and consent forms, until the provider sends the browser back. */
async function visit(url, login, cookies, body) {
  if (url.origin !== issuer) return url.search;
  const headers = { cookie: [...cookies.values()].join("; ") };
  const response = await fetch(url, { method: body ? "POST" : "GET", headers, body, redirect: "manual" });
  for (const cookie of response.headers.getSetCookie()) cookies.set(cookie.split("=")[0], cookie.split(";")[0]);
  const [page, location] = [await response.text(), response.headers.get("location")];
  if (location) return visit(new URL(location, url), login, cookies);
  const prompt = page.match(/name="prompt" value="(\w+)"/)?.[1];
  if (!prompt) throw new Error(page);
  return visit(url, login, cookies, new URLSearchParams({ prompt, login, password: "any" }));
}

console.log(issuer);
for await (const line of createInterface({ input: process.stdin })) {
  const { url, claims } = JSON.parse(line);
  const cookies = accounts.get(claims.sub)?.cookies ?? new Map();
  accounts.set(claims.sub, { claims, cookies });
  console.log(await visit(new URL(url), claims.sub, cookies));
}
process.exit();
