// The kinds of objects with their fields. pages/objects.js lists and edits all of them.

import { call, unlessMissing } from "./api.js";
import { copyable } from "./controls.js";
import * as types from "./fields.js";
import { live } from "./live.js";
import { card, muted } from "./parts.js";
import { OF_ROLE, ROLE_NAMES } from "./roles.js";

/** @import { Field, FieldsOf, Kind, Schemas, Store, View } from "./types.js" */

/**
 * @param {`/v1/tenants/{tenant}/${"hosts" | "authorities" | "methods" | "sinks" | "bans" | "roles"}` | "/v1/bans"} all
 * @returns {Store}
 */
function storeAt(all) {
  const one = /** @type {const} */ (`${all}/{name}`);
  return {
    list: (tenant, after) => call("get", all, { path: { tenant }, query: { after } }),
    get: (path) => call("get", one, { path }),
    put: (path, body, query) => call("put", one, { path, body, query }),
    remove: (path) => call("delete", one, { path }),
  };
}

/** @type {Store} */
const CHAIN = {
  async list(tenant) {
    const chain = await unlessMissing(CHAIN.get({ tenant, name: "" }));
    return { items: chain ? [chain] : [] };
  },
  get: (path) => call("get", "/v1/tenants/{tenant}/chain", { path }),
  put: (path, body) => call("put", "/v1/tenants/{tenant}/chain", { path, body }),
  remove: (path) => call("delete", "/v1/tenants/{tenant}/chain", { path }),
};

/** @param {Schemas["Plan"]} plan */
const itemOf = ({ name, ...fields }) => ({ name, fields });

/** @type {Store} */
const PLANS = {
  async list(_, after) {
    const { items, next } = await call("get", "/v1/plans", { query: { after } });
    return { items: items.map(itemOf), next };
  },
  get: (path) => call("get", "/v1/plans/{name}", { path }).then(itemOf),
  put: (path, body) => call("put", "/v1/plans/{name}", { path, body }),
  remove: (path) => call("delete", "/v1/plans/{name}", { path }),
};

/** @param {View} view */
function proofCard(view) {
  const load = () => call("get", "/v1/tenants/{tenant}/proof-name", { path: { tenant: view.tenant } });
  return card(
    "Prove that a CA is yours",
    muted("Let it sign a certificate for this tenant's proof name. Never sign such a name for somebody else."),
    live(view, 0, load, ({ common_name }) => [
      copyable("Proof name", common_name),
      copyable(
        "Command that writes proof.pem",
        `openssl req -new -newkey rsa:2048 -nodes -keyout /dev/null -subj /CN=${common_name} \\\n` +
          "  -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -out proof.pem",
      ),
    ]),
  );
}

/** @type {Field} */
const CA = ["CAs of the server", types.PEM, "the public ones"];

/** @type {Field} */
const TYPES = ["Types of events", types.WORDS, "default"];

/** @type {FieldsOf<"JwtFields">} */
const JWT = {
  issuer: ["Issuer", types.TEXT, "the required claim iss"],
  audience: ["Audience", types.TEXT],
  jwks_url: ["URL of a JWKS", types.TEXT],
  public_keys: ["Public keys", types.PEM, "PEM or a JWKS"],
  secret: ["Secret", types.SECRET, "at least 32 bytes"],
  publish: ["Without rules, may publish to", types.REQUIRED_RULES],
  subscribe: ["Without rules, may subscribe to", types.REQUIRED_RULES],
  bind_client_id: ["Bind client ids to user names", types.BINDING],
  user_claim: ["Claim with the user", types.TEXT, "sub"],
  client_id_claim: ["Claim with the client id", types.TEXT, "clientid"],
  publish_claim: ["Claim with rules to publish", types.TEXT, "publish, if the token has it"],
  subscribe_claim: ["Claim with rules to subscribe", types.TEXT, "subscribe, if the token has it"],
  required_claims: ["Required claims", types.WORDS, "exp"],
  leeway_seconds: ["Leeway in seconds", types.NUMBER, "0"],
  ca: CA,
};

const IDENTITY = types.choice({
  "common-name": "the common name",
  "san-dns": "the first DNS name",
  "san-email": "the first mail address",
  "san-uri": "the first URI",
});

const CA_BINDING = types.choice({ "": "the default: yes", true: "yes", false: "no" });

const STRICTNESS = types.choice({ "": "the default", true: "is refused", false: "is a warning" });

const TOKEN_AGAIN = "Enter the token again if you change the URL or the CAs.";
const GROUPS = "The groups of types are `default`, `drops` and `all`.";

/** @type {Kind} */
const BANS = {
  title: "Bans",
  noun: "ban",
  about: "Clients that match a ban are disconnected and refused.",
  onDelete: "Its clients can connect again.",
  store: storeAt("/v1/tenants/{tenant}/bans"),
  isReplaced: true,
  endsSessions: "Also end the persistent sessions of this user or client id",
  forms: [
    {
      help: "Give exactly one of client id, user and network.",
      /** @type {FieldsOf<"BanFields">} */
      fields: {
        client_id: ["Client id", types.TEXT],
        user: ["User", types.TEXT, "without TENANT/, or the identity in the certificate of a device"],
        network: ["Network", types.TEXT, "an address, or such as 203.0.113.0/24"],
        expires_at: ["Expires", types.EXPIRY],
        reason: ["Reason", types.TEXT, "clients do not see it"],
      },
    },
  ],
};

/** @satisfies {Record<string, Kind>} */
export const KINDS = {
  hosts: {
    title: "Hosts",
    noun: "host",
    about: "A client that requests one of these names by TLS logs in to this tenant. Only the operator grants a name.",
    onDelete: "The name no longer leads to this tenant, and its certificate and key are deleted.",
    store: storeAt("/v1/tenants/{tenant}/hosts"),
    needs: ["self_service", "secrets"],
    isGranted: true,
    hasState: true,
    forms: [
      {
        help: "Without a certificate and its key, clients get the listener's certificate. Put intermediate CAs after the certificate.",
        /** @type {FieldsOf<"HostFields">} */
        fields: { certificate: ["Certificate", types.PEM], key: ["Private key", types.SECRET_PEM] },
      },
    ],
  },
  authorities: {
    title: "Certificate authorities",
    noun: "CA",
    about: "A device with a certificate from one of these CAs connects without a user.",
    onDelete: "Its devices are disconnected.",
    endsSessions: "Also end the persistent sessions of revoked certificates",
    store: storeAt("/v1/tenants/{tenant}/authorities"),
    needs: ["self_service"],
    hasState: true,
    counts: ["Accepted", "Refused"],
    guide: proofCard,
    forms: [
      {
        help: "The command on this page makes the proof. Rules are one topic filter per line, with %u for the user. Devices may use only what a rule or a role allows. A star sets no list. An empty field also keeps default roles from allowing topics.",
        /** @type {FieldsOf<"AuthorityFields">} */
        fields: {
          certificate: ["Certificate", types.PEM],
          proof: ["Proof", types.PEM],
          publish: ["May publish to", types.RULES],
          subscribe: ["May subscribe to", types.RULES],
          roles: ["Topic roles", ROLE_NAMES, "one name per line"],
          identity: ["User", IDENTITY],
          bind_client_id: ["Client id must be the user", CA_BINDING],
          strict_certificates: ["Wrong key usage or common name", STRICTNESS],
          revocation_list: ["Revocation list", types.PEM],
          kept_revocations: ["Kept from earlier lists", types.REMOVABLE, "Drop all revocations that this list lacks"],
        },
      },
    ],
  },
  roles: {
    title: "Topic roles",
    noun: "role",
    about: "Named sets of topic rules for users and CAs. A change applies to connected clients too.",
    onDelete: "A role that is in use, or that is a default role, cannot be deleted.",
    store: storeAt("/v1/tenants/{tenant}/roles"),
    hasState: true,
    forms: [
      {
        help: "One topic filter per line, with %u for the user and %c for the client id. Ordered rules are checked first, and the first that matches decides. A default role applies to all users and CAs, in addition to their own rules. Clients choose their ids, so a role with `%c` has to say whether it binds them: an id must then be `USER` or begin with `USER/`, and other clients are disconnected.",
        /** @type {FieldsOf<"TopicRoleFields">} */
        fields: {
          rules: ["Ordered rules", OF_ROLE, "such as: deny publish firmware/#"],
          publish: ["May publish to", OF_ROLE],
          subscribe: ["May subscribe to", OF_ROLE],
          default: ["Default role", types.NO_OR_YES],
          bind_client_id: ["Bind client ids to user names", types.BINDING],
        },
      },
    ],
  },
  methods: {
    title: "Authenticators",
    noun: "authenticator",
    about: "Authenticate clients by tokens or by your HTTP service. Changing an authenticator disconnects its clients.",
    onDelete: "The clients that it has accepted are disconnected.",
    store: storeAt("/v1/tenants/{tenant}/methods"),
    needs: ["self_service", "secrets"],
    hasState: true,
    counts: ["Accepted", "Refused"],
    forms: [
      {
        kind: "jwt",
        help: "Give one of a JWKS, public keys and a secret, or else the issuer of an OpenID provider. Rules are one topic filter per line, and an empty field allows none.",
        fields: JWT,
      },
      {
        kind: "http",
        help: `If the service is not asked about topics, replace both stars by one topic filter per line, or by nothing. ${TOKEN_AGAIN}`,
        /** @type {FieldsOf<"HttpFields">} */
        fields: {
          url: ["URL", types.TEXT],
          token: ["Bearer token", types.SECRET],
          check_topics: ["Ask about topics without rules", types.YES_OR_NO],
          publish: ["Without rules, may publish to", types.FALLBACK_RULES],
          subscribe: ["Without rules, may subscribe to", types.FALLBACK_RULES],
          bind_client_id: ["Bind client ids to user names", types.BINDING],
          ca: CA,
        },
      },
    ],
  },
  chain: {
    title: "Chain",
    noun: "chain",
    about:
      "The order in which the broker asks the authenticators. Without a chain: CAs, JWT, the listener's authenticators, HTTP.",
    onDelete: "The default order applies again.",
    store: CHAIN,
    isSingle: true,
    hasState: true,
    forms: [
      {
        help: "Names of authenticators, `certificate` for the CAs, `password` and `anonymous`. Clients of a CA or authenticator that you leave out are disconnected.",
        /** @type {FieldsOf<"ChainFields">} */
        fields: { methods: ["Order", types.WORDS] },
      },
    ],
  },
  sinks: {
    title: "Sinks",
    noun: "sink",
    about: "Where the events of this tenant go.",
    onDelete: "The events that wait for it are dropped.",
    store: storeAt("/v1/tenants/{tenant}/sinks"),
    needs: ["self_service", "secrets"],
    hasState: true,
    counts: ["Sent", "Dropped"],
    forms: [
      {
        kind: "webhook",
        help: `${GROUPS} ${TOKEN_AGAIN}`,
        /** @type {FieldsOf<"WebhookFields">} */
        fields: {
          url: ["URL", types.TEXT],
          types: TYPES,
          secret: ["Secret", types.SECRET, "the key of the signature"],
          token: ["Bearer token", types.SECRET],
          ca: CA,
        },
      },
      { kind: "topic", help: `Events are published to \`$events/TYPE\`. ${GROUPS}`, fields: { types: TYPES } },
    ],
  },
  bans: BANS,
  globalBans: { ...BANS, title: "Bans for all tenants", store: storeAt("/v1/bans") },
  plans: {
    title: "Plans",
    noun: "plan",
    about: "Named sets of quotas and settings. The plan `default` applies to each tenant without another one.",
    onDelete: "Its quotas and settings no longer apply. A plan that a tenant names cannot be deleted.",
    store: PLANS,
    forms: [
      {
        help: 'One NAME=VALUE per line. The page "Quotas and settings" of any tenant has the names. An adjustable setting has bounds, or only its name.',
        /** @type {FieldsOf<"PlanFields">} */
        fields: {
          quotas: ["Quotas", types.VALUES, "such as TotalConnections=5000"],
          settings: ["Settings", types.VALUES, "such as RetainEnabled=false"],
          adjustable: ["Tenants may adjust", types.BOUNDS, "such as MaxInflight=1..64"],
        },
      },
    ],
  },
};
