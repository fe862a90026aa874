// The form above a list that narrows it. Its values are in the address, so that a search can be sent to a colleague.

import { field, form, input } from "./controls.js";

/** @import { View } from "./types.js" */

/**
 * @param {View} view
 * @param {Record<string, [string, (HTMLInputElement | HTMLSelectElement)?]>} fields the label of each parameter, and its
 * control unless that is a plain text field
 */
export function searchForm(view, fields) {
  const all = Object.entries(fields).map(([parameter, [label, control]]) => ({
    parameter,
    label,
    control: control ?? input(view.get(parameter), { type: "search" }),
  }));
  const search = () => view.go(Object.fromEntries(all.map((it) => [it.parameter, it.control.value])));
  const controls = all.map((it) => field(it.label, it.control));
  return form(controls, "Search", search);
}
