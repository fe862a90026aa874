// Shows and edits the topic roles of users and CAs.

import { h } from "./dom.js";
import { area, editor, lines, ruleField, rules } from "./fields.js";
import { muted, name } from "./parts.js";

/** @import { Child, FieldType } from "./types.js" */

/**
 * Edits a list with one entry per line. An emptied field gives an empty list, which allows nothing.
 * @param {string} label
 * @param {string[] | null | undefined} items
 * @param {string} [hint]
 */
const listField = (label, items, hint) =>
  editor(label, area(items?.join("\n"), hint), (text) => lines(text).map((it) => it.trim()));

/** A list of a role, for which a missing list and an empty one are the same. @type {FieldType<string[]>} */
export const OF_ROLE = { show: (items) => !!items?.length && rules(items), edit: listField };

/** The roles that an authority names. @type {FieldType<string[]>} */
export const ROLE_NAMES = { show: (names) => names && rules(names), edit: ruleField };

/**
 * What a user or an authority may use in one direction, if roles apply to it.
 * @param {string[] | null | undefined} own its own list for this direction
 * @param {string[] | null | undefined} named
 * @param {string[] | undefined} defaults
 * @returns {Child}
 */
export function byRoles(own, named, defaults) {
  if (!named && !defaults?.length) return false;
  // With an empty list, the default roles can only deny.
  const allowing = own?.length === 0 || named?.length === 0 ? [] : (defaults ?? []);
  const roles = [...new Set([...(named ?? []), ...allowing])].map((it) =>
    h("div", {}, muted(named?.includes(it) ? "role " : "default role "), name(it)),
  );
  return [(!!own?.length || !roles.length) && rules(own ?? []), roles];
}
