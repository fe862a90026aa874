// A real OpenID provider on another site than the nodes, which the tests can make misbehave.

import { createPrivateKey, generateKeyPairSync, randomUUID, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";

const installed = createRequire(new URL("../../../../target/tools/oidc/", import.meta.url));
const { default: Provider } = await import(installed.resolve("oidc-provider"));
const { createMemoryAdapter } = await import(installed.resolve("oidc-provider/lib/adapters/memory_adapter.js"));

/** With characters that the header Authorization has to encode. */
export const CLIENT_SECRET = "s3cret +:%/~";

const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
export const claimsOf = (token) => JSON.parse(Buffer.from(token.split(".")[1], "base64url"));

/** The provider's own pages would load fonts from the internet. */
const page = (content) => `<!doctype html><title>Issuer</title><h1>Issuer</h1>${content}`;

export class Issuer {
  /** The groups of each account. An account that is not here is disabled. */
  groups = new Map();
  /** The account whose groups only the UserInfo endpoint names. */
  thin = "";
  /** The answers of the token endpoint, and the grant types of the requests that it has refused. */
  issued = [];
  refused = [];
  /** The codes of logins, with their verifiers. */
  codes = [];
  /** Changes the next answers of the token endpoint. */
  tamper = null;
  /** Gets the requests in the place of the provider. */
  outage = null;
  /** Added to each refresh token, to make it as large as those of other issuers. */
  padding = "";
  /** Keeps the sessions and tokens when `serve` replaces the provider. */
  #adapter = createMemoryAdapter();

  /** Listens, but answers 503 until `serve` is called. */
  static async listen() {
    const issuer = new Issuer();
    issuer.server = createServer((request, response) =>
      issuer.outage ? issuer.outage(request, response) : issuer.answer(request, response),
    );
    issuer.server.keepAliveTimeout = 0;
    await once(issuer.server.listen(0, "127.0.0.1"), "listening");
    issuer.url = `http://127.0.0.1:${issuer.server.address().port}`;
    return issuer;
  }

  /** Starts the provider with a new signing key. `programs` are the ids of clients that get tokens for themselves. */
  serve(redirects = this.redirects, programs = this.programs) {
    // Node.js 20 can deadlock if it exports a generated key as JWK, but not one that it has read from PEM.
    const [publicKeyEncoding, privateKeyEncoding] = ["spki", "pkcs8"].map((type) => ({ type, format: "pem" }));
    const pair = generateKeyPairSync("rsa", { modulusLength: 2048, publicKeyEncoding, privateKeyEncoding });
    Object.assign(this, { redirects, programs, key: createPrivateKey(pair.privateKey), kid: randomUUID() });
    this.provider = new Provider(this.url, this.#config());
    this.provider.use(async (ctx, next) => {
      await next();
      if (ctx.path !== "/token") return;
      this.codes.push(ctx.oidc.params.code, ctx.oidc.params.code_verifier);
      if (ctx.status !== 200) return void this.refused.push(ctx.oidc.params.grant_type);
      if (ctx.body.refresh_token) ctx.body.refresh_token += this.padding;
      this.tamper?.(ctx.body);
      this.issued.push({ grant: ctx.oidc.params.grant_type, ...ctx.body });
    });
    const find = this.provider.RefreshToken.find.bind(this.provider.RefreshToken);
    this.provider.RefreshToken.find = (token, options) =>
      token.endsWith(this.padding) ? find(token.slice(0, token.length - this.padding.length), options) : undefined;
    this.callback = this.provider.callback();
  }

  #config() {
    const withoutBrowser = { redirect_uris: [], response_types: [] };
    const about = (id) => ({ preferred_username: `${id}@example.com`, groups: this.groups.get(id) });
    const show = (ctx, content) => void (ctx.body = page(content));
    const confirm = (ctx, form) =>
      show(
        ctx,
        `${form}<button form="op.deviceConfirmForm">Confirm</button><button form="op.deviceConfirmForm" name="abort" value="yes">Abort</button>`,
      );
    return {
      jwks: { keys: [{ ...this.key.export({ format: "jwk" }), kid: this.kid }] },
      adapter: this.#adapter,
      cookies: { keys: ["of the test"] },
      clients: [
        {
          client_id: "console",
          client_secret: CLIENT_SECRET,
          grant_types: ["authorization_code", "refresh_token"],
          redirect_uris: this.redirects,
        },
        {
          client_id: "cli",
          token_endpoint_auth_method: "none",
          grant_types: ["urn:ietf:params:oauth:grant-type:device_code", "refresh_token"],
          ...withoutBrowser,
        },
        ...this.programs.map((id) => ({
          client_id: id,
          client_secret: "secret",
          grant_types: ["client_credentials"],
          ...withoutBrowser,
        })),
      ],
      claims: { openid: ["sub"], profile: ["preferred_username", "groups"], email: ["email"] },
      conformIdTokenClaims: false,
      findAccount: (_, id) =>
        this.groups.has(id)
          ? {
              accountId: id,
              claims: (use) => ({ sub: id, ...((use === "userinfo" || id !== this.thin) && about(id)) }),
            }
          : undefined,
      extraTokenClaims: (_, token) => token.accountId && about(token.accountId),
      loadExistingGrant: async ({ oidc }) => {
        const grant = new oidc.provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
        grant.addOIDCScope("openid profile email");
        await grant.save();
        return grant;
      },
      pkce: { required: () => true },
      issueRefreshToken: () => true,
      rotateRefreshToken: true,
      renderError: (ctx, out) => show(ctx, out.error),
      ttl: {
        AccessToken: (_, token) => (token.clientId === "cli" ? 8 : 600),
        ...Object.fromEntries(
          ["ClientCredentials", "DeviceCode", "Grant", "IdToken", "Interaction", "RefreshToken", "Session"].map(
            (kind) => [kind, 1800],
          ),
        ),
      },
      features: {
        devInteractions: { enabled: false },
        clientCredentials: { enabled: true },
        revocation: { enabled: true },
        deviceFlow: {
          enabled: true,
          userCodeInputSource: show,
          userCodeConfirmSource: confirm,
          successSource: (ctx) => show(ctx, "Confirmed"),
        },
        resourceIndicators: {
          getResourceServerInfo: (_, resource) => ({
            scope: "",
            audience: resource.replace("urn:", ""),
            accessTokenFormat: "jwt",
          }),
        },
      },
    };
  }

  async answer(request, response) {
    if (!this.provider) return response.writeHead(503).end();
    const url = new URL(request.url, this.url);
    if (!url.pathname.startsWith("/interaction/")) return this.callback(request, response);
    const accountId = url.searchParams.get("account");
    if (accountId === null) {
      response.setHeader("Content-Type", "text/html");
      return response.end(page(`<form><label>Account <input name="account"></label></form>`));
    }
    const refusal = { error: "access_denied", error_description: "no such account" };
    await this.provider.interactionFinished(
      request,
      response,
      this.groups.has(accountId) ? { login: { accountId } } : refusal,
    );
  }

  /** The access token of a program, by its client credentials. */
  async tokenOf(program, audience = "api") {
    const response = await fetch(`${this.url}/token`, {
      method: "POST",
      headers: { authorization: `Basic ${btoa(`${program}:secret`)}` },
      body: new URLSearchParams({ grant_type: "client_credentials", resource: `urn:${audience}` }),
    });
    return (await response.json()).access_token;
  }

  /** A token with other claims or another header, and with the issuer's signature unless the algorithm is `none`. */
  changed(token, claims, header = {}) {
    const old = JSON.parse(Buffer.from(token.split(".")[0], "base64url"));
    const signed = `${encode({ ...old, ...header })}.${encode({ ...claimsOf(token), ...claims })}`;
    const signature = header.alg === "none" ? "" : sign("sha256", Buffer.from(signed), this.key).toString("base64url");
    return `${signed}.${signature}`;
  }

  stop() {
    this.server.close();
    this.server.closeAllConnections();
  }
}
