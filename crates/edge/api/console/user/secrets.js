// The file with the secrets that an import has generated. It has the format that `bifrust user import` writes.

import { button } from "../controls.js";
import { download } from "../dom.js";
import { counted } from "../format.js";
import { name, note, row } from "../parts.js";

/** @import { Schemas } from "../types.js" */

/**
 * Whether a spreadsheet would take a name for a formula, a number or a date. An import removes the apostrophe from
 * exactly these names, so this must agree with `needs_apostrophe` in formats/src/user_table/text_cell.rs.
 * @param {string} user
 */
function needsApostrophe(user) {
  const text = user.replace(/^'+/, "").toLowerCase();
  const isDate = /^(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec).*\d$/s.test(text);
  return isDate || /^(?!\p{Alphabetic})|\p{White_Space}$|\p{Cc}|^(true|false)$/u.test(text);
}

/**
 * Scripts read the file, so only a formula gets an apostrophe, and a name that an import would change or refuse. This
 * must agree with `has_apostrophe_in_secrets` in the same Rust file.
 * @param {string} user
 */
const hasApostrophe = (user) =>
  (user.startsWith("'") && needsApostrophe(user)) ||
  /^[-=+@\p{White_Space}]|\p{White_Space}$|\p{Cc}|^\d+[.,]00?$|^(\d+[.,]?\d*|[.,]\d+)[eE]\+\d+$/u.test(user);

/** @param {Schemas["UserSecret"]} entry */
const line = ({ user_id, secret }) =>
  `"${hasApostrophe(user_id) ? "'" : ""}${user_id.replaceAll('"', '""')}",${secret}\n`;

/**
 * Saves the secrets at once, because the import goes on if its dialog is closed, and no node can show them again.
 * Returns the offer to repeat the download, which a browser may have blocked.
 * @param {string} tenant
 * @param {Schemas["UserSecret"][]} secrets
 */
export function saveSecrets(tenant, secrets) {
  const file = `secrets-${tenant}-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.csv`;
  const content = `user_id,password\n${secrets.map(line).join("")}`;
  const save = () => download(file, content);
  save();
  const marked = secrets.filter((it) => hasApostrophe(it.user_id)).length;
  const apostrophes =
    ` ${counted(marked, "name")} got a leading apostrophe, so that a spreadsheet or an import does not misread ` +
    "them. Devices must log in without that apostrophe.";
  return [
    note(
      "warning",
      `Check that your browser has saved ${counted(secrets.length, "secret")} as `,
      name(file),
      ". After you close this dialog, only that file has them. If the import stops early, keep the file and repeat the ",
      "import: for a user in both files, the later secret is the valid one.",
      marked > 0 && apostrophes,
    ),
    row(button("Download again", save)),
  ];
}
