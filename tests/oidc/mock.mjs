// A provider that signs any claims, with a new key for each login. The claim `fault` selects a defect, and `userinfo` is
// the answer of that endpoint. See tests/src/servers/oidc.rs.
import { generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";

const answers = {};
const server = createServer((request, response) => {
  const answer = answers[request.url];
  response.writeHead(answer ? 200 : 404, { "content-type": "application/json" }).end(JSON.stringify(answer));
});
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;
const newKey = () => generateKeyPairSync("ec", { namedCurve: "P-256" });
const encode = value => Buffer.from(JSON.stringify(value)).toString("base64url");

function publish(path, changes) {
  answers[`${path}/.well-known/openid-configuration`] = {
    issuer: issuer + path,
    authorization_endpoint: `${issuer}/login`,
    token_endpoint: `${issuer}/token`,
    userinfo_endpoint: `${issuer}/userinfo`,
    jwks_uri: `${issuer}/keys`,
    response_types_supported: ["code"],
    subject_types_supported: ["public"],
    id_token_signing_alg_values_supported: ["ES256", "none"],
    ...changes,
  };
}
publish("");
publish("/script", { authorization_endpoint: "javascript:alert(1)" });
publish("/huge", { padding: "x".repeat(2 << 20) });
answers["/keys"] = { keys: [] };

console.log(issuer);
for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  const { fault, userinfo, ...claims } = request.claims;
  const { nonce, state } = Object.fromEntries(new URL(request.url).searchParams);
  const [pair, kid, iat] = [newKey(), randomUUID(), Math.floor(Date.now() / 1000)];
  const header = encode({ alg: fault === "unsigned" ? "none" : "ES256", kid });
  const text = `${header}.${encode({ iss: issuer, aud: "pool", iat, exp: iat + 600, nonce, ...claims })}`;
  const key = { key: (fault === "signature" ? newKey() : pair).privateKey, dsaEncoding: "ieee-p1363" };
  const signature = fault === "unsigned" ? "" : sign("sha256", Buffer.from(text), key).toString("base64url");
  answers["/keys"] = { keys: [{ ...pair.publicKey.export({ format: "jwk" }), kid }] };
  answers["/token"] = { access_token: "any", token_type: "Bearer", id_token: `${text}.${signature}` };
  answers["/userinfo"] = userinfo;
  console.log(`?state=${state}&${fault === "denied" ? "error=access_denied" : "code=any"}`);
}
process.exit();
