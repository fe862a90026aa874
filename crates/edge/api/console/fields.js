// The types of fields: how a value is shown, and how it is edited.

import { buttonFor, field, input, select } from "./controls.js";
import { h, visible } from "./dom.js";
import { bytes, time } from "./format.js";
import { badge, muted, name, row } from "./parts.js";

/** @import { Editor, FieldType, Schemas } from "./types.js" */

const LINES_SHOWN = 4;

/** The rules that allow all topics, as `--all-topics` gives them. */
export const ALL_TOPICS = ["#", "$SYS/#", "$events/#", "$connect/#"];

/** No object is larger. */
const FILE_BYTES_MAX = 256 * 1024;

/** Not `type: "number"`: such a field drops letters, so that 10k would be saved as 10. */
export const WHOLE = { inputmode: "numeric", pattern: "[0-9]{1,15}", title: "a whole number, in digits only" };

/** A size or a duration. The API checks the unit. */
export const WITH_UNIT = { pattern: "[0-9][0-9A-Za-z. ]{0,30}", title: "a whole number, or one with a unit" };

/** A number, or the text if it has a unit. @param {string} text */
export const numberOrText = (text) => (/^\d{1,15}$/.test(text) ? Number(text) : text);

/** The number, truth value or word that a text stands for. The API checks whether it fits. @param {string} text */
export const scalar = (text) =>
  /^\d{1,15}$/.test(text) ? Number(text) : text === "true" || (text !== "false" && text);

/** @type {(value?: string, placeholder?: string) => HTMLTextAreaElement} */
export const area = (value = "", placeholder) =>
  Object.assign(h("textarea", { rows: 3, spellcheck: "false", autocapitalize: "off", placeholder }), { value });

/** @param {string} text */
export const lines = (text) => text.split("\n").filter((it) => it.trim());

/** @param {string[]} items */
const stacked = (items) => (items.length ? items.map((it) => h("div", {}, name(it))) : muted("none"));

/**
 * What was not edited is not sent: somebody else may have changed it since it was loaded.
 * @template T
 * @param {string} label
 * @param {HTMLElement & {value: string}} control
 * @param {(text: string) => T} parse
 */
export function editor(label, control, parse) {
  const shown = control.value;
  return { element: field(label, control), read: () => (control.value === shown ? undefined : parse(control.value)) };
}

/** @param {string[] | null | undefined} filters */
export function rules(filters) {
  if (!filters) return muted("none");
  const more = filters.length - LINES_SHOWN;
  return [stacked(filters.slice(0, LINES_SHOWN)), more > 0 && muted(`and ${more} more`)];
}

/** @param {string} text */
const listOrNull = (text) => (text.trim() === "*" ? null : lines(text));

/**
 * Edits a list of rules. `*` stands for no list. Unlike an empty list, that lets default roles allow topics.
 * @param {string} label
 * @param {string[] | null | undefined} filters
 */
export const ruleField = (label, filters) => editor(label, area(filters?.join("\n") ?? "*"), listOrNull);

/** A client's own list, with a badge if it is that wide. @param {string[] | null | undefined} filters */
export const ownRules = (filters) => [rules(filters), !!filters?.includes("#") && badge("warning", "all topics")];

/** A client's own list, with a button that enters the rules for all topics. @type {FieldType<string[]>} */
export const RULES = {
  show: ownRules,
  edit(label, filters) {
    const control = area(filters?.join("\n") ?? "*");
    const { element, read } = editor(label, control, listOrNull);
    const all = buttonFor("All topics", `for “${label}”`, () => (control.value = ALL_TOPICS.join("\n")));
    return { element: [element, row(all)], read };
  },
};

/** Rules that are not shown if they are missing. @type {FieldType<string[]>} */
export const FALLBACK_RULES = { show: (filters) => filters && rules(filters), edit: ruleField };

/** Rules that the API requires, so an empty field is sent as an empty list. @type {FieldType<string[]>} */
export const REQUIRED_RULES = {
  show: rules,
  edit(label, filters) {
    const { element, read } = editor(label, area(filters?.join("\n")), lines);
    return { element, read: () => read() ?? (filters ? undefined : []) };
  },
};

/** @type {FieldType<string>} */
export const TEXT = {
  show: (value) => value && name(value),
  edit: (label, value, placeholder) => editor(label, input(value, { placeholder }), (text) => text || null),
};

/** @type {FieldType<number>} */
export const NUMBER = {
  show: (value) => value,
  edit: (label, value, placeholder) =>
    editor(label, input(value?.toString(), { ...WHOLE, placeholder }), (text) => (text ? Number(text) : null)),
};

/** Yes unless it is set. @type {FieldType<boolean>} */
export const YES_OR_NO = {
  show: (value = true) => (value ? "yes" : "no"),
  edit: (label, value = true) => editor(label, select({ true: "yes", false: "no" }, String(value)), scalar),
};

/** No unless it is set. @type {FieldType<boolean>} */
export const NO_OR_YES = {
  show: (value = false) => YES_OR_NO.show(value),
  edit: (label, value = false) => YES_OR_NO.edit(label, value),
};

/**
 * One of some words. If it is not set, the first one applies, or the broker decides if that is empty.
 * @param {Record<string, string>} labels by word
 * @returns {FieldType<string | boolean>}
 */
export const choice = (labels) => ({
  show: (value) => value !== undefined && labels[String(value)],
  edit: (label, value) => editor(label, select(labels, String(value)), (text) => (text ? scalar(text) : null)),
});

/** The answer that a rule with `%c` needs. */
export const BINDING = choice({ "": "no rule has %c", true: "yes", false: "no, a fleet shares the login" });

/** A field that the broker writes. It can only be removed, by a box with the hint as its text. @type {FieldType<string>} */
export const REMOVABLE = {
  show: (words) => words && words.split(" ").length,
  edit(_label, _value, hint) {
    const removal = h("input", { type: "checkbox" });
    return { element: h("label", { class: "row" }, removal, hint), read: () => (removal.checked ? null : undefined) };
  },
};

/** The default is filled in, because an empty list differs from it. @type {FieldType<string[]>} */
export const WORDS = {
  show: (words) => words && stacked(words),
  edit: (label, words, usual) =>
    editor(`${label} (one per line)`, area(words?.join("\n") ?? usual), (text) => lines(text).map((it) => it.trim())),
};

/** In the reader's time zone. @type {FieldType<string>} */
export const EXPIRY = {
  show: (at) => (at ? [time(at), " ", Date.parse(at) <= Date.now() && badge("warning", "expired")] : "never"),
  edit(label, at) {
    const control = input("", { type: "datetime-local", step: at && 1, max: "9999-12-30T00:00" });
    if (at) control.valueAsNumber = Date.parse(at) - new Date(at).getTimezoneOffset() * 60_000;
    return editor(`${label} (empty: never)`, control, (text) => (text ? new Date(text).toISOString() : null));
  },
};

/** Pasted, or from a file. A file is not displayed, because it may hold a private key. @type {FieldType<string>} */
export const PEM = {
  show: (value) => value && muted("set"),
  edit(label, value, placeholder) {
    const control = area(value, placeholder ?? "paste PEM, or choose a file");
    const pasted = editor(label, control, (text) => (text.trim() ? text : null));
    const chooser = h("input", { type: "file", "aria-label": `${label} from a file` });
    chooser.onchange = () => (control.hidden = !!chooser.value);
    const read = () => {
      const file = chooser.files?.[0];
      if (file && file.size > FILE_BYTES_MAX) throw new Error(`the file ${file.name} exceeds ${bytes(FILE_BYTES_MAX)}`);
      return file ? file.text() : pasted.read();
    };
    return { element: h("div", { class: "field" }, pasted.element, chooser), read };
  },
};

/**
 * A secret stays if its field is left blank, so its removal has a box of its own.
 * @param {(label: string, placeholder?: string) => Editor} blank
 * @returns {FieldType<string>}
 */
const secret = (blank) => ({
  show: (value) => value && muted("set, not shown"),
  edit(label, value, placeholder) {
    const [entered, removal] = [blank(label, value ? "unchanged" : placeholder), h("input", { type: "checkbox" })];
    const box = value && h("label", { class: "row" }, removal, `Remove the stored ${label.toLowerCase()}`);
    return { element: [entered.element, box], read: () => entered.read() ?? (removal.checked ? null : undefined) };
  },
});

export const SECRET_PEM = secret((label, placeholder) => PEM.edit(label, undefined, placeholder));

export const SECRET = secret((label, placeholder) =>
  editor(label, input("", { type: "password", autocomplete: "new-password", placeholder }), String),
);

/** @param {string} text lines of NAME=VALUE */
function byName(text) {
  /** @type {Map<string, string>} */
  const found = new Map();
  for (const line of lines(text)) {
    const [key = "", ...rest] = line.split("=");
    if (found.has(key.trim())) throw new Error(`the name ${key.trim()} appears twice; keep one line`);
    found.set(key.trim(), rest.join("=").trim());
  }
  return found;
}

/**
 * Values by name, as lines of NAME=VALUE. It reads only the lines that have changed, and null for a removed one.
 * @template T
 * @param {(value: T) => string} write
 * @param {(text: string) => T} parse
 */
function pairs(write, parse) {
  /** @type {(values?: Record<string, T>) => string[]} */
  const written = (values = {}) =>
    Object.entries(values).map(([key, value]) => visible(write(value) ? `${key}=${write(value)}` : key));
  return {
    show: (/** @type {Record<string, T> | undefined} */ values) => stacked(written(values)),
    /**
     * @param {string} label
     * @param {Record<string, T>} [values]
     * @param {string} [placeholder]
     */
    edit(label, values, placeholder) {
      const shown = written(values).join("\n");
      return editor(label, area(shown, placeholder), (text) => {
        const [before, after] = [byName(shown), byName(text)];
        const changed = [...before.keys(), ...after.keys()].filter((key) => before.get(key) !== after.get(key));
        return Object.fromEntries(changed.map((key) => [key, after.has(key) ? parse(after.get(key) ?? "") : null]));
      });
    },
  };
}

export const LABELS = pairs(String, (text) => text);

export const VALUES = pairs(String, scalar);

export const BOUNDS = pairs(
  (/** @type {Schemas["WrittenBounds"]} */ { min, max }) => (typeof min === "number" ? `${min}..${max}` : ""),
  (text) => {
    const [, min, max] = /^(\d.*?)\.\.(\d.*)$/.exec(text) ?? [];
    if (min && max) return { min: numberOrText(min), max: numberOrText(max) };
    if (text) throw new Error(`write the bounds as in 1..64 or 1KB..4MB, not as ${text}`);
    return {};
  },
);
