// The set-up that the manual describes for Keycloak: its section `[oidc]`, and the realm that goes with that.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";

export const REALM = "staff";
export const PASSWORD = "secret-of-the-tests";

/** The ids of the clients and accounts in Keycloak. */
export const IDS = Object.fromEntries(
  ["bifrust-console", "bifrust-cli", "pipeline", "job", "ada", "sam", "rita", "guest"].map((it) => [it, randomUUID()]),
);

const ruleForAll = (claim, value, role) =>
  `[[oidc.rules]]\nclaim = "${claim}"\nvalue = "${value}"\nrole = "${role}"\nall_tenants = true\n`;

/** The examples of the manual, changed as its table says for Keycloak. */
export function sections(issuer, secretFile, caFile) {
  const page = readFileSync(
    new URL("../../../../docs/tenants-and-security/single-sign-on.md", import.meta.url),
    "utf8",
  );
  const [ofConsole, ofApi] = Array.from(page.matchAll(/```toml\n(.*?)```/gs), (it) => it[1]);
  const scopes = page.match(/^\| Keycloak .*?`(cli_scopes = .*?)`/m);
  assert.ok(ofApi && scopes, "the manual has two examples, and a row for Keycloak");
  const documented = ofConsole
    .replace(/^issuer = .*/m, `issuer = "${issuer}"\n${ofApi}${scopes[1]}\nca_file = "${caFile}"`)
    .replace('"oidc.secret"', `"${secretFile}"`)
    .replaceAll('value = "', 'value = "/');
  return documented + ruleForAll("realm_access.roles", "auditor", "viewer") + ruleForAll("sub", IDS.job, "operator");
}

const mapper = (type, config) => ({
  name: type,
  protocol: "openid-connect",
  protocolMapper: `oidc-${type}-mapper`,
  config: { "access.token.claim": "true", ...config },
});

const list = (claim) => ({ "claim.name": claim, "id.token.claim": "true", multivalued: "true" });
const GROUPS = mapper("group-membership", { ...list("groups"), "full.path": "true" });
const ROLES = mapper("usermodel-realm-role", list("realm_access.roles"));
const AUDIENCE = mapper("audience", { "included.custom.audience": "bifrust-api" });
const REQUIRES_PKCE = { "pkce.code.challenge.method": "S256" };

const client = (clientId, more) => ({ id: IDS[clientId], clientId, directAccessGrantsEnabled: false, ...more });

const person = (username, groups, roles = []) => ({
  id: IDS[username],
  username,
  enabled: true,
  firstName: username,
  lastName: "Example",
  email: `${username}@example.com`,
  credentials: [{ type: "password", value: PASSWORD }],
  groups,
  realmRoles: [`default-roles-${REALM}`, ...roles],
});

export const realm = () => ({
  realm: REALM,
  enabled: true,
  // Each refresh token works once, which is the harder case.
  revokeRefreshToken: true,
  oauth2DevicePollingInterval: 1,
  groups: [{ name: "mqtt-admins" }, { name: "acme-support" }],
  roles: { realm: [{ name: "auditor" }] },
  clients: [
    client("bifrust-console", {
      secret: PASSWORD,
      attributes: REQUIRES_PKCE,
      protocolMappers: [GROUPS, ROLES],
    }),
    client("bifrust-cli", {
      publicClient: true,
      standardFlowEnabled: false,
      attributes: { ...REQUIRES_PKCE, "oauth2.device.authorization.grant.enabled": "true" },
      protocolMappers: [GROUPS, AUDIENCE],
    }),
    client("pipeline", {
      secret: PASSWORD,
      standardFlowEnabled: false,
      serviceAccountsEnabled: true,
      protocolMappers: [AUDIENCE],
    }),
  ],
  users: [
    person("ada", ["/mqtt-admins"]),
    person("sam", ["/acme-support"]),
    person("rita", [], ["auditor"]),
    person("guest", []),
    { id: IDS.job, username: "service-account-pipeline", enabled: true, serviceAccountClientId: "pipeline" },
  ],
});
