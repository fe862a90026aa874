// Starts the console, and shows the page that the address names.

import { ApiError, call, login, tenants } from "./api.js";
import { toasts } from "./controls.js";
import { fill, h, startOver } from "./dom.js";
import { reason } from "./format.js";
import { addBanner } from "./health.js";
import {
  CHECK_EVERY_MS,
  confirmLink,
  followOtherTabs,
  logIn,
  logOut,
  loginPage,
  renewIfDue,
  takeAnswerOfIssuer,
} from "./login.js";
import { card, empty, header, link, note } from "./parts.js";
import { href, parse } from "./routes.js";
import { restoreTheme, shell } from "./shell.js";

/** @import { Schemas, View } from "./types.js" */

const ROLES = ["viewer", "operator", "admin"];
const LINK = "#login=";
const RETRY_MS = 2000;

/** @type {{caller: Schemas["Caller"]} & ReturnType<typeof shell> | null} */
let session = null;
let page = new AbortController();

/** Ends everything that the present page does. */
function leavePage() {
  page.abort();
  page = new AbortController();
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  return page.signal;
}

/** @param {Schemas["Caller"]} caller */
function home(caller) {
  // Only a node with --dev has this default, and then all clients are in that tenant.
  const tenant = caller.tenant ?? (caller.default_tenant === "dev" ? "dev" : "");
  return href(tenant, tenant ? "overview" : "dashboard");
}

/**
 * The lists of a tenant that does not exist are empty, which would hide a mistyped name.
 * @param {HTMLElement} main
 * @param {View} view
 */
function warnOfUnknownTenant(main, { tenant, signal }) {
  const warning = note("warning", `The tenant ${tenant} does not exist. `, link(href("", "tenants"), "Check its name"));
  /** @param {Event} event */
  const follow = (event) => {
    const { name, exists } = /** @type {CustomEvent<{name: string, exists: boolean}>} */ (event).detail;
    if (name !== tenant) return;
    if (exists) warning.remove();
    else if (!warning.isConnected) main.prepend(warning);
  };
  tenants.addEventListener("answer", follow, { signal });
  signal.addEventListener("abort", () => warning.remove());
}

/** @param {boolean} [isSame] whether only the parameters have changed, so that the focus stays */
async function showPage(isSame) {
  if (!session) return;
  const { caller, main, showMenu } = session;
  if (location.hash.length < 3) history.replaceState(null, "", home(caller));
  const { tenant, route, query } = parse(location.hash);
  const signal = leavePage();
  /** @type {View} */
  const view = {
    caller,
    tenant,
    signal,
    get: (name) => query.get(name) ?? "",
    may: (role) => ROLES.indexOf(caller.role) >= ROLES.indexOf(role),
    href: (name, parameters) => href(tenant, name, parameters),
    remember: (parameters) => history.pushState(null, "", href(tenant, route?.name ?? "", parameters)),
    go(parameters) {
      view.remember(parameters);
      void showPage(true);
    },
  };
  showMenu(view, route);
  document.title = [route?.title, tenant, "BifRust"].filter(Boolean).join(" · ");
  if (!route) {
    startOver(
      main,
      header("No such page", ""),
      card(null, empty("This address names no page.", link(home(caller), "Go to the start"))),
    );
    return;
  }
  const module = await route.load().catch(() => null);
  if (signal.aborted) return;
  if (!module) return reloadWhenBack(main, signal);
  warnOfUnknownTenant(main, view);
  if (isSame) return void fill(main, module.render(view));
  startOver(main, module.render(view));
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
}

/**
 * Browsers remember that a module could not be loaded, until the document is loaded again.
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
function reloadWhenBack(main, signal) {
  startOver(main, note("bad", "The node does not answer. Trying again."));
  const timer = setInterval(
    () =>
      call("get", "/v1/caller", {}).then(
        () => location.reload(),
        () => undefined,
      ),
    RETRY_MS,
  );
  signal.addEventListener("abort", () => clearInterval(timer));
}

/** @param {HTMLElement} content */
function showWithoutLogin(content) {
  session = null;
  login.dispatchEvent(new Event("left"));
  leavePage();
  document.title = "Log in · BifRust";
  startOver(document.body, content, toasts);
}

/** @param {string} problem */
const showLogin = (problem) => showWithoutLogin(loginPage(problem, enter));

async function enter() {
  const caller = await call("get", "/v1/caller", {});
  login.dispatchEvent(new Event("left"));
  session = { caller, ...shell(caller, () => logOut().then(() => showLogin(""))) };
  startOver(document.body, session.frame, toasts);
  if (!caller.tenant) addBanner(session.main);
  renewIfDue();
  await showPage();
}

async function start() {
  const answer = takeAnswerOfIssuer();
  const secret = location.hash.startsWith(LINK) ? location.hash.slice(LINK.length) : answer;
  try {
    if (answer) await logIn(answer);
    else if (secret) {
      history.replaceState(null, "", "#/");
      if (await confirmLink(secret, showWithoutLogin)) await logIn(secret);
    }
    await enter();
  } catch (error) {
    if (!secret && error instanceof ApiError && error.isTemporary) {
      startOver(document.body, h("main", { class: "login" }, note("bad", `${reason(error)} Trying again.`)));
      setTimeout(start, RETRY_MS);
    } else {
      showLogin(!secret && error instanceof ApiError && error.status === 401 ? "" : reason(error));
    }
  }
}

restoreTheme();
followOtherTabs();
login.addEventListener("ended", () => {
  if (session) showLogin(`Your login has ended${session.caller.person ? "" : ", or its API key was deleted"}.`);
});
addEventListener("hashchange", () => (location.hash.startsWith(LINK) ? start() : showPage()));
setInterval(() => session && renewIfDue(), CHECK_EVERY_MS);
void start();
