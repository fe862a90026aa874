// Runs an OpenID provider with one client, `pump-7`. Prints its issuer, then one token for each line of its input.
// The line "rotate" first replaces the signing key.

import { createPrivateKey, generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";

import Provider from "oidc-provider";

// The provider writes notices to standard output, which the test reads.
console.info = console.error;

const server = createServer((request, response) => handle(request, response));
// Generating a key blocks this process, on a busy machine for longer than the default timeout of idle connections. The
// server would then close a connection just when the next request uses it.
server.keepAliveTimeout = 0;
await once(server.listen(0, "127.0.0.1"), "listening");
const issuer = `http://127.0.0.1:${server.address().port}`;

/** @returns {import("node:http").RequestListener} a provider with a new key */
function newProvider() {
  // Node.js 20 deadlocks if it collects the job that generated a key while it exports that key as JWK. A key that was
  // read from PEM shares no lock with the job.
  const pair = generateKeyPairSync("rsa", {
    modulusLength: 2048,
    publicKeyEncoding: { type: "spki", format: "pem" },
    privateKeyEncoding: { type: "pkcs8", format: "pem" },
  });
  const privateKey = createPrivateKey(pair.privateKey);
  const client = { client_id: "pump-7", client_secret: "secret", grant_types: ["client_credentials"] };
  return new Provider(issuer, {
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    clients: [{ ...client, redirect_uris: [], response_types: [] }],
    ttl: { ClientCredentials: 600 },
    features: {
      devInteractions: { enabled: false },
      clientCredentials: { enabled: true },
      resourceIndicators: {
        defaultResource: () => "urn:mqtt",
        getResourceServerInfo: () => ({ scope: "", audience: "mqtt", accessTokenFormat: "jwt" }),
      },
    },
  }).callback();
}

let handle = newProvider();
console.log(issuer);
for await (const line of createInterface({ input: process.stdin })) {
  if (line === "rotate") {
    handle = newProvider();
  }
  const response = await fetch(`${issuer}/token`, {
    method: "POST",
    headers: { authorization: `Basic ${btoa("pump-7:secret")}` },
    body: new URLSearchParams({ grant_type: "client_credentials" }),
  });
  const answer = await response.json();
  console.log(answer.access_token ?? JSON.stringify(answer));
}
process.exit(0);
