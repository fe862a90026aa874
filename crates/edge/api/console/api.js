// Calls the HTTP API. The cookie of the login is the only credential, and scripts cannot read it.

/** @import { Input, Method, Output, PathWith } from "./types.js" */

const ANSWER_WITHIN_MS = 40_000;

/**
 * Gets the event `ended` when the node no longer accepts the login, and `left` when the console stops using it. After a
 * login or renewal it gets `confirmed`, whose `detail` has the seconds until the next renewal if the issuer has a limit.
 */
export const login = new EventTarget();

/** Gets the event `answer` when a request about a tenant succeeds. The `detail` has its `name`, and whether it `exists`. */
export const tenants = new EventTarget();

export class ApiError extends Error {
  /**
   * @param {number} status 0 if there was no answer
   * @param {string} detail
   */
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }

  /** Whether the same request may succeed later. */
  get isTemporary() {
    return this.status === 0 || this.status === 429 || this.status >= 500;
  }
}

/**
 * @param {string} template
 * @param {{path?: Record<string, unknown>, query?: Record<string, unknown>}} input
 */
function address(template, { path = {}, query = {} }) {
  const filled = template.replace(/\{(\w+)\}/g, (_, name) => {
    const value = String(path[name]);
    // Browsers resolve these segments even if they are encoded, so the request would reach something else.
    if (/^\.{0,2}$/.test(value))
      throw new ApiError(400, `a browser cannot ask for the name "${value}"; use the command line`);
    return encodeURIComponent(value);
  });
  // Relative, so that a proxy can put a prefix before all paths.
  const url = new URL(`..${filled}`, document.baseURI);
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== null) url.searchParams.set(name, String(value));
  }
  return url;
}

/**
 * @param {string} method
 * @param {string} template
 * @param {{path?: Record<string, unknown>, query?: Record<string, unknown>, body?: unknown, bearer?: string}} input
 * @returns {Promise<unknown>}
 */
async function request(method, template, input) {
  const url = address(template, input);
  // The path gives each cluster behind one proxy a cookie of its own.
  const headers = new Headers({ "X-BifRust-Console": new URL("..", document.baseURI).pathname });
  if (input.bearer) headers.set("Authorization", `Bearer ${input.bearer}`);
  let response, text;
  try {
    const signal = AbortSignal.timeout(ANSWER_WITHIN_MS);
    const body = input.body instanceof Blob ? input.body : JSON.stringify(input.body);
    response = await fetch(url, { method: method.toUpperCase(), headers, body, signal });
    text = await response.text();
  } catch {
    throw new ApiError(0, "the node does not answer");
  }
  const body = response.headers.get("Content-Type")?.endsWith("json") ? JSON.parse(text) : text;
  if (response.ok && input.path?.tenant) {
    const detail = { name: input.path.tenant, exists: !response.headers.has("X-BifRust-Unknown-Tenant") };
    tenants.dispatchEvent(new CustomEvent("answer", { detail }));
  }
  if (response.ok && method === "post" && template === "/v1/login")
    login.dispatchEvent(new CustomEvent("confirmed", { detail: response.headers.get("X-BifRust-Renew-After") }));
  if (response.ok) return body;
  if (response.status === 401 && !input.bearer) login.dispatchEvent(new Event("ended"));
  throw new ApiError(response.status, body?.detail ?? `the answer has the status ${response.status}`);
}

/**
 * Calls an operation. Its path, parameters and answer are checked against the OpenAPI document.
 * @template {Method} M
 * @template {PathWith<M>} P
 * @param {M} method
 * @param {P} template
 * @param {Input<M, P>} input
 */
export function call(method, template, input) {
  const untyped = /** @type {Parameters<typeof request>[2]} */ (input);
  return /** @type {Promise<Output<M, P>>} */ (request(method, template, untyped));
}

/** The issuer of single sign-on; null if the node has none. */
export const findIssuer = () => unlessMissing(/** @type {Promise<{name: string}>} */ (request("get", "/oidc", {})));

/** Begins a login at the issuer, and returns the page to open. */
export const beginAtIssuer = () => /** @type {Promise<{url: string}>} */ (request("post", "/oidc", {}));

/**
 * Null instead of the error 404.
 * @template T
 * @param {Promise<T>} answer
 */
export function unlessMissing(answer) {
  return answer.catch((error) => {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  });
}
