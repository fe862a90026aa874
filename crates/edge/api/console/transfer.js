// The dialogs that import users from a file and export them. The node reads and writes the files.

import { ApiError, call, unlessMissing } from "./api.js";
import { ask, button, dialog, field, form, input, requireAgreement, select } from "./controls.js";
import { download, fill, h } from "./dom.js";
import { bytes, count, counted, reason, sentence } from "./format.js";
import { facts, muted, note, row, table, withCode } from "./parts.js";
import { confirmEffect, effectInWords } from "./rights.js";
import { keepField } from "./user/password.js";
import { saveSecrets } from "./user/secrets.js";

/** @import { Schemas, View } from "./types.js" */

const IMPORT = "/v1/tenants/{tenant}/user-import";
const FILE_BYTES_MAX = 32 << 20;
const POLL_MS = 500;

const HELP =
  "The file has the columns `user_id`, and `password` or `password_hash` with `salt`. For generated secrets, `user_id` " +
  "is enough. A new user also needs `publish`, `subscribe` or `roles`, unless the tenant has a default role. For hashes " +
  "of EMQX, choose what its config has in `password_hash_algorithm`.";

const SECRETS_LOST =
  "the import may have begun, but its secrets did not arrive; when it has ended, import the file again and replace the " +
  "users that exist";

/** A node hashes about this many plain passwords per minute. */
const HASHES_PER_MINUTE = 2400;

const ALGORITHMS = {
  "": "Detect: bcrypt or SHA-2",
  sha256: "SHA-256",
  sha512: "SHA-512",
  bcrypt: "bcrypt",
  "pbkdf2-sha1": "PBKDF2 with SHA-1",
  "pbkdf2-sha224": "PBKDF2 with SHA-224",
  "pbkdf2-sha256": "PBKDF2 with SHA-256",
  "pbkdf2-sha384": "PBKDF2 with SHA-384",
  "pbkdf2-sha512": "PBKDF2 with SHA-512",
  plain: "Plain text",
};

const SALT_POSITIONS = {
  "": "Not given",
  prefix: "Before the password (prefix)",
  suffix: "After the password (suffix)",
  disable: "Not used (disable)",
};

/**
 * A box with its label, on a line of its own.
 * @param {HTMLInputElement} box
 * @param {string} label
 */
const checkbox = (box, label) => h("div", { class: "field" }, h("label", { class: "row" }, box, label));

/** @param {Schemas["UserImport"]} report */
const handled = (report) => report.added + report.replaced + report.unchanged + report.kept;

/** @param {Schemas["FileRemark"]} remark */
function linesOf({ lines, line_count }) {
  const more = line_count > lines.length ? ` and ${count(line_count - lines.length)} more` : "";
  return lines.length ? lines.join(", ") + more : "whole file";
}

/**
 * @param {string} title
 * @param {Schemas["FileRemark"][]} all
 */
const remarks = (title, all) =>
  table(all, [
    ["Lines", linesOf, "text"],
    [title, (it) => withCode(sentence(it.message)), "text"],
  ]);

/** @param {Schemas["UserImport"]} report */
function verdict(report) {
  const stopped = `after ${count(handled(report))} of ${counted(report.users, "user")}`;
  const minutes = Math.round(report.plain_passwords / HASHES_PER_MINUTE);
  const wait = minutes > 0 && ` Hashing its plain passwords takes about ${counted(minutes, "minute")}.`;
  if (report.state === "invalid") return note("bad", "No user was imported. Correct the file or the options.");
  if (report.state === "valid") return note("good", "The file is valid. Nothing has been changed yet.", wait);
  if (report.state === "done") return note("good", `The import of ${counted(report.users, "user")} is complete.`);
  if (report.state === "cancelled") return note("warning", `The import was cancelled ${stopped}.`);
  const why = withCode(sentence(report.failure ?? "the node's log has the reason"));
  return note("bad", `The import has failed ${stopped}, and can be repeated. `, why);
}

/** A dry run does not compare plain passwords with the stored hashes. @param {Schemas["UserImport"]} report */
const revocation = ({ revoked_passwords = 0, plain_passwords }) =>
  revoked_passwords > 0 &&
  note(
    "warning",
    `The import locks out the clients of ${plain_passwords > 0 ? "up to " : ""}${counted(revoked_passwords, "user")}, `,
    "because a valid password stops working at once. The field “Old passwords” can keep passwords for a while. ",
    "To undo the import, import an earlier export with hashes.",
  );

/** The report of a dry run, or of an import that has ended. @param {Schemas["UserImport"]} report */
const summary = (report) => [
  verdict(report),
  report.state !== "invalid" &&
    facts({
      [report.state === "valid" ? "To add" : "Added"]: count(report.added),
      [report.state === "valid" ? "To replace" : "Replaced"]: count(report.replaced),
      "Already as in the file": count(report.unchanged),
      "Kept as they are": count(report.kept),
    }),
  revocation(report),
  effectInWords(report.effect),
  remarks("Error", report.errors),
  remarks("Warning", report.warnings),
];

/**
 * Shows the progress of an import until it ends or the dialog is closed.
 * @param {string} tenant
 * @param {Schemas["UserImport"]} report
 * @param {HTMLElement} place
 */
async function follow(tenant, report, place) {
  const path = { tenant };
  const [bar, text] = [h("progress", { max: report.users, "aria-label": "Imported users" }), muted()];
  const cancel = button("Cancel import", () => call("delete", IMPORT, { path }), "danger");
  fill(place, row(bar, text, cancel), muted("The import goes on if you close this dialog."));
  while (report.state === "running" && bar.isConnected) {
    bar.value = handled(report);
    fill(text, `${count(handled(report))} of ${counted(report.users, "user")}`);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    const latest = await call("get", IMPORT, { path }).catch((error) => {
      if (error instanceof ApiError && error.isTemporary) return report;
      fill(place);
      throw error;
    });
    if (latest.started_at !== report.started_at) {
      fill(place, note("bad", "No node knows this import any more. Import the file again."));
      return;
    }
    report = latest;
  }
  if (bar.isConnected) fill(place, summary(report));
}

/** The fields for EMQX's `password_hash_algorithm`, of which only those of the chosen algorithm are shown. */
function hashFields() {
  const [algorithm, position] = [select(ALGORITHMS), select(SALT_POSITIONS)];
  const iterations = input("4096", { type: "number", min: 1, required: true });
  const [ofSha, ofPbkdf2] = [field("Salt position", position), field("Iterations", iterations)];
  const first = field("Algorithm of the hashes", algorithm);
  algorithm.onchange = () => {
    ofSha.remove();
    ofPbkdf2.remove();
    if (algorithm.value.startsWith("pbkdf2")) first.after(ofPbkdf2);
    else if (!["bcrypt", "plain"].includes(algorithm.value)) first.after(ofSha);
  };
  const read = () => ({
    algorithm: algorithm.value || undefined,
    salt_position: (ofSha.isConnected && position.value) || undefined,
    iterations: ofPbkdf2.isConnected ? iterations.valueAsNumber : undefined,
  });
  return { elements: [first, ofSha], read };
}

/** The fields that say what an import does to passwords, to rules and to users that exist. */
function optionFields() {
  const [generate, replace] = [h("input", { type: "checkbox" }), h("input", { type: "checkbox" })];
  const allTopics = h("input", { type: "checkbox" });
  const keep = keepField("Old passwords");
  keep.element.hidden = true;
  replace.onchange = () => (keep.element.hidden = !replace.checked);
  const elements = [
    checkbox(generate, "Generate and download secrets for users without a password in the file"),
    checkbox(allTopics, "Give all topics to new users without rules in the file"),
    checkbox(replace, "Replace users that exist"),
    keep.element,
  ];
  const read = () => ({
    generate_secrets: generate.checked,
    all_topics: allTopics.checked || undefined,
    replace: replace.checked,
    keep_old_passwords_seconds: replace.checked ? keep.read() : undefined,
  });
  return { elements, read };
}

/** @param {HTMLInputElement} chooser */
async function chosenFile(chooser) {
  const file = chooser.files?.[0];
  if (!file) throw new Error("choose a file");
  if (file.size > FILE_BYTES_MAX)
    throw new Error(
      `the file is larger than ${bytes(FILE_BYTES_MAX)}; use the command \`bifrust user import\`, which sends it in parts`,
    );
  // A browser refuses to send a file that has changed, and the error would look like one of the network.
  await file
    .slice(0, 1)
    .arrayBuffer()
    .catch(() => Promise.reject(new Error("the file has changed since you chose it; choose it again")));
  return file;
}

/**
 * Fails unless the import may begin after this dry run.
 * @param {Schemas["UserImport"]} report
 * @param {ReturnType<ReturnType<typeof optionFields>["read"]>} options
 */
async function confirmImport({ replaced, effect }, { generate_secrets, keep_old_passwords_seconds }) {
  if (generate_secrets && replaced > 0 && !keep_old_passwords_seconds) {
    const text =
      `The import replaces ${counted(replaced, "user")}. Each user without a password in the file gets a new secret, ` +
      "and its clients are disconnected and refused until they have that secret.";
    await requireAgreement("Revoke the present passwords?", h("p", {}, text), "Revoke passwords");
  }
  await confirmEffect(effect);
}

/**
 * @param {string} tenant
 * @param {() => unknown} refresh
 */
async function importUsers(tenant, refresh) {
  const path = { tenant };
  const latest = await unlessMissing(call("get", IMPORT, { path }));
  const chooser = h("input", { type: "file", required: true, accept: ".csv,.tsv,.txt,.json,.jsonl" });
  const [hashes, options] = [hashFields(), optionFields()];
  // The secrets have a place of their own, so that no later report or error replaces them.
  const [result, files] = [h("div", { class: "stack" }), h("div", { class: "stack", hidden: true })];
  async function check() {
    const request = { path, query: { ...options.read(), ...hashes.read() }, body: await chosenFile(chooser) };
    const report = await call("post", IMPORT, { ...request, query: { ...request.query, dry_run: true } });
    fill(result, summary(report));
    return { request, report };
  }
  const watch = (/** @type {Schemas["UserImport"]} */ report) => follow(tenant, report, result).finally(refresh);
  const showError = (/** @type {unknown} */ error) => fill(result, note("bad", withCode(reason(error))));
  // Only a dry run lists all mistakes of a file.
  async function run() {
    const { request, report } = await check();
    if (report.state !== "valid") return;
    await confirmImport(report, request.query);
    const { secrets, ...begun } = await call("post", IMPORT, request).catch((error) => {
      // 502 and 504 come from a proxy that has lost the node's answer.
      const isUnanswered = error instanceof ApiError && [0, 502, 504].includes(error.status);
      throw isUnanswered && request.query.generate_secrets ? new Error(SECRETS_LOST) : error;
    });
    if (secrets?.length) {
      files.append(...saveSecrets(tenant, secrets));
      files.hidden = false;
    }
    await watch(begun);
  }
  const fields = [field("CSV or JSON file", chooser), hashes.elements, options.elements];
  dialog(
    "Import users",
    (close) => [
      h("p", {}, withCode(HELP)),
      form(fields, "Import", () => run().catch(showError), {
        beside: [button("Close", close), button("Dry run", () => check().catch(showError))],
      }),
      files,
      result,
    ],
    "wide",
  );
  if (latest?.state === "running") void watch(latest).catch(showError);
  else if (latest?.state === "failed") fill(result, verdict(latest));
}

/** @param {View} view */
function exportUsers(view) {
  const [format, hashes] = [select({ csv: "CSV", json: "JSON" }), h("input", { type: "checkbox" })];
  const fields = [field("Format", format), view.may("admin") && checkbox(hashes, "Include the password hashes")];
  const text =
    "The file has the users of the registry with their topic rules. To import it elsewhere, an admin must include " +
    "the hashes. Keep such a file as secret as the passwords.";
  ask({ title: "Export users", text, fields, label: "Export" }, async () => {
    const request = { path: { tenant: view.tenant }, query: { format: format.value } };
    /** @type {unknown} */
    const users = await (hashes.checked
      ? call("get", "/v1/tenants/{tenant}/user-export/with-hashes", request)
      : call("get", "/v1/tenants/{tenant}/user-export", request));
    // The browser has removed the byte-order mark, which Excel needs to read UTF-8.
    const content = typeof users === "string" ? `\ufeff${users}` : JSON.stringify(users, null, 1);
    download(`users-${view.tenant}.${format.value}`, content);
  });
}

/**
 * The buttons for the page of users.
 * @param {View} view
 * @param {() => unknown} refresh loads the list of users again
 */
export const transferButtons = (view, refresh) => [
  view.may("admin") && button("Import", () => importUsers(view.tenant, refresh)),
  button("Export", () => exportUsers(view)),
];
