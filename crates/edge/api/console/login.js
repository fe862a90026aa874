// Exchanges a key, a link or the answer of single sign-on for a cookie, and keeps that cookie fresh.

import { ApiError, beginAtIssuer, call, findIssuer, login } from "./api.js";
import { button, field, form, input } from "./controls.js";
import { h } from "./dom.js";
import { card, note, row, withCode } from "./parts.js";
import { brand } from "./shell.js";

/** @import { Schemas } from "./types.js" */

const RENEWED = "bifrust-renewed";

/** The seconds after which the issuer needs a renewal; empty if it has no limit. */
const RENEW_AFTER = "bifrust-renew-after";

/** Gets a new value when the cookie is for somebody else. */
const CALLER = "bifrust-caller";

/** A quarter of the time for which the cookie works. */
const RENEW_AFTER_MS = 15 * 60_000;

/** The time between two calls of `renewIfDue`, and so the least time between two renewals. */
export const CHECK_EVERY_MS = 10_000;

/** The time until a failed renewal is repeated. */
const RETRY_AFTER_MS = 50_000;

/** The page that this tab has shown before it went to the issuer. */
const PAGE = "bifrust-page";

login.addEventListener("confirmed", (event) =>
  localStorage.setItem(RENEW_AFTER, /** @type {CustomEvent<string | null>} */ (event).detail ?? ""),
);

/** @param {string} [bearer] a key, a link's secret or the issuer's answer; without one, the present login is renewed */
export async function logIn(bearer) {
  if (bearer !== undefined && !/^[!-~]+$/.test(bearer)) throw new Error("this is no API key; one looks like bfr_…");
  await call("post", "/v1/login", { bearer });
  localStorage.setItem(RENEWED, String(Date.now()));
  if (bearer) localStorage.setItem(CALLER, String(Math.random()));
}

/** @param {Schemas["Caller"]} caller */
const inWords = ({ name, role, tenant }) => `${name} (${role} of ${tenant ? `the tenant ${tenant}` : "all tenants"})`;

/**
 * Asks before a link replaces the login of somebody else. Anybody can send a link to their own tenant, and would get
 * the keys and passwords that the reader enters there.
 * @param {string} secret of the link
 * @param {(question: HTMLElement) => void} show
 * @returns {Promise<boolean>} whether to use the link
 */
export async function confirmLink(secret, show) {
  const present = await call("get", "/v1/caller", {}).catch((error) => {
    if (error instanceof ApiError && !error.isTemporary) return null;
    throw error;
  });
  // With --dev, the node's own user has no login.
  if (!present || present.name.startsWith("uid:")) return true;
  // If the node that has made the link does not answer, the question names nobody.
  const next = await call("get", "/v1/login", { bearer: secret }).catch(() => null);
  if (next && inWords(next) === inWords(present)) return true;
  const text = `You are logged in as ${inWords(present)}. This link logs you in as ${next ? inWords(next) : "somebody else"}, in all tabs.`;
  return new Promise((resolve) => {
    const choices = row(
      button("Keep my login", () => resolve(false), "primary"),
      button("Use the link", () => resolve(true)),
    );
    const warning = note("warning", "Use the link only if you have asked for it.");
    const question = card(null, h("h1", {}, "Replace your login?"), h("p", {}, text), warning, choices);
    show(h("main", { class: "login" }, brand(), question));
  });
}

/**
 * Tabs change the cookie one after the other, because an issuer may end a login whose refresh token it gets twice.
 * Browsers have no locks on pages without HTTPS.
 * @param {() => Promise<unknown>} change
 */
const inTurn = (change) => ("locks" in navigator ? navigator.locks.request(RENEWED, change) : change());

export async function logOut() {
  await inTurn(() => call("delete", "/v1/login", {}));
  localStorage.setItem(CALLER, String(Math.random()));
}

/** Without this, a tab would act as the new caller on a page that it has drawn for the previous one. */
export function followOtherTabs() {
  addEventListener("storage", ({ key }) => key === CALLER && location.reload());
}

/** All tabs share the cookie, so one of them renews it. A failure is made up for at the next call. */
export function renewIfDue() {
  const renew = async () => {
    const after = Math.min(RENEW_AFTER_MS, Number(localStorage.getItem(RENEW_AFTER) || Infinity) * 1000);
    if (Date.now() - Number(localStorage.getItem(RENEWED)) <= after) return;
    localStorage.setItem(RENEWED, String(Date.now() - Math.max(0, after - RETRY_AFTER_MS)));
    await logIn();
  };
  inTurn(renew).catch(() => undefined);
}

async function goToIssuer() {
  const { url } = await beginAtIssuer();
  sessionStorage.setItem(PAGE, location.hash);
  location.assign(url);
}

/** If the issuer has sent the browser here: removes its answer from the address, and returns it as a bearer token. */
export function takeAnswerOfIssuer() {
  const answer = new URLSearchParams(location.search);
  if (!answer.has("state")) return "";
  const page = sessionStorage.getItem(PAGE);
  sessionStorage.removeItem(PAGE);
  history.replaceState(null, "", location.pathname + (page?.startsWith("#/") ? page : "#/"));
  return `oidc:${answer}`;
}

/**
 * @param {string} problem why the reader is not logged in
 * @param {() => Promise<void>} enter
 */
export function loginPage(problem, enter) {
  const key = input("", { type: "password", required: true, autofocus: true, placeholder: "bfr_…" });
  const advice = "No key? Ask an admin for one, or run `bifrust console` on the node's machine.";
  const byKey = form(field("API key", key), "Log in", () => logIn(key.value.trim()).then(enter));
  // The form works without this answer.
  findIssuer().then(
    (issuer) => issuer && byKey.before(row(button(`Log in with ${issuer.name}`, goToIssuer, "primary"))),
    () => undefined,
  );
  return h(
    "main",
    { class: "login" },
    brand(),
    card(
      null,
      h("h1", {}, "Log in"),
      problem && note("warning", withCode(problem)),
      byKey,
      h("p", { class: "muted" }, withCode(advice)),
    ),
  );
}
