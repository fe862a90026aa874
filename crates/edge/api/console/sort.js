// Sorts the rows of a table by the text of a column. Only the rows that are loaded can be sorted.

import { h } from "./dom.js";

/** The factors of the units that format.js writes after a number. @type {Record<string, number>} */
const UNITS = {
  ...{ K: 1e3, M: 1e6, B: 1e9, T: 1e12 },
  ...{ " KiB": 2 ** 10, " MiB": 2 ** 20, " GiB": 2 ** 30, " TiB": 2 ** 40 },
  ...{ " min": 60, " h": 3600, " days": 86_400 },
};

const WORDS = new Intl.Collator("en", { numeric: true });

/** The chosen order of each table of the present page, by its headings. @type {Map<string, [number, number]>} */
const orders = new Map();

addEventListener("hashchange", ({ oldURL, newURL }) => oldURL.split("?")[0] !== newURL.split("?")[0] && orders.clear());

/**
 * The number or the time that a cell shows; else its text. Ids and names are always text.
 * @param {HTMLTableCellElement | undefined} cell
 */
function valueOf(cell) {
  const text = cell?.textContent?.trim() ?? "";
  if (cell?.classList.contains("text")) return text;
  const [, day, clock] = /^(?:(\d+ \w+ \d{4}), )?(\d\d:\d\d:\d\d(?:\.\d+)?)$/.exec(text) ?? [];
  if (clock) return Date.parse(`${day ?? new Date().toDateString()} ${clock}`);
  const [, digits, unit = ""] = /^(-?[\d,]+(?:\.\d+)?)( [A-Za-z%]+|[KMBT]\b|(?=\/s)|$)/.exec(text) ?? [];
  return digits ? Number(digits.replaceAll(",", "")) * (UNITS[unit] ?? 1) : text;
}

/** @type {(one: string | number, other: string | number) => number} */
function compare(one, other) {
  if (typeof one === "number") return typeof other === "number" ? one - other : -1;
  return typeof other === "number" ? 1 : WORDS.compare(one, other);
}

/**
 * Turns the headings into buttons that sort upwards, then downwards, and then restore the first order.
 * @param {HTMLTableCellElement[]} headings
 * @param {HTMLTableSectionElement} body
 */
export function makeSortable(headings, body) {
  const [table, rows] = [headings.map((it) => it.textContent).join("\n"), [...body.rows]];
  const order = () => orders.get(table) ?? /** @type {const} */ ([0, 0]);

  function arrange() {
    const [column, sign] = order();
    headings.forEach(
      (it, at) => (it.ariaSort = sign && at === column ? (sign > 0 ? "ascending" : "descending") : null),
    );
    const keyed = rows.map((row) => ({ row, value: valueOf(row.cells[column]) }));
    // Empty cells come last in both directions.
    const isEmpty = (/** @type {string | number} */ value) => Number(value === "" || value === "–");
    if (sign) keyed.sort((a, b) => isEmpty(a.value) - isEmpty(b.value) || sign * compare(a.value, b.value));
    body.replaceChildren(...keyed.map((it) => it.row));
  }

  headings.forEach((heading, at) => {
    if (heading.classList.contains("actions") || !heading.textContent) return;
    const button = h("button", { type: "button", title: "Sort the rows that are shown" }, heading.textContent);
    button.onclick = () => {
      const [column, sign] = order();
      orders.set(table, [at, column !== at || !sign ? 1 : sign > 0 ? -1 : 0]);
      arrange();
    };
    heading.replaceChildren(button);
  });
  if (order()[1]) arrange();
}
