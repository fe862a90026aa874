// Carries the focus, typed text, scroll positions and the selection from the old content of an element to its new one.

const CONTROLS = "a, button, input, select, textarea, summary, details, [tabindex]";

/** The elements that the reader has typed into, opened or scrolled. @type {WeakSet<EventTarget>} */
const touched = new WeakSet();

/** The control that had the focus before a dialog, or the one that has replaced it since. @type {HTMLElement | null} */
let opener = null;

for (const type of ["input", "toggle", "scroll"]) {
  addEventListener(type, ({ target }) => target && touched.add(target), { capture: true, passive: true });
}
addEventListener("focusin", ({ target }) => {
  if (target instanceof HTMLElement && !target.closest("dialog")) opener = target;
});

/** For a dialog that has closed. The browser does this itself, unless a redraw has replaced the control. */
export function returnFocus() {
  if (document.activeElement === document.body) opener?.focus({ preventScroll: true });
}

/** @param {Element} parent */
const controlsOf = (parent) => [.../** @type {NodeListOf<HTMLElement>} */ (parent.querySelectorAll(CONTROLS))];

/** The kind of a control, and the row or the field that it belongs to. Rows move, so an index would not do. */
const placeOf = (/** @type {Element} */ it) =>
  [it.localName, it.getAttribute("type"), it.closest("tbody tr, li, label")?.firstChild?.textContent].join("\n");

/** @param {Element} it */
const labelOf = (it) =>
  it.ariaLabel ?? (it.matches("a, button, summary") ? it.textContent : it.closest("label")?.textContent);

/**
 * Notes where a control is. The result finds the control that has the same meaning among new ones.
 * @param {HTMLElement} old
 * @param {HTMLElement[]} all
 * @returns {(fresh: HTMLElement[]) => HTMLElement | undefined}
 */
function locate(old, all) {
  const [place, label] = [placeOf(old), labelOf(old)];
  const inPlace = (/** @type {HTMLElement[]} */ some) =>
    some.filter((it) => it.localName === old.localName && placeOf(it) === place);
  const withLabel = (/** @type {HTMLElement[]} */ some) => some.filter((it) => labelOf(it) === label);
  const neighbours = inPlace(all);
  const twin = withLabel(neighbours).indexOf(old);
  return (fresh) => {
    if (old.isConnected) return old;
    const found = inPlace(fresh);
    // A button or a link can change its label, as from Drain to Resume.
    const isRelabelled = old.matches("a, button") && found.length === neighbours.length;
    return withLabel(found)[twin] ?? (isRelabelled ? found[neighbours.indexOf(old)] : undefined);
  };
}

/**
 * @param {HTMLElement} old
 * @param {HTMLElement} next an element of the same kind
 * @param {boolean} hasFocus
 */
function copyInput(old, next, hasFocus) {
  if (old instanceof HTMLDetailsElement) return void next.toggleAttribute("open", old.open);
  if (!old.matches("input, textarea, select")) return;
  const [from, to] = /** @type {[HTMLInputElement, HTMLInputElement]} */ ([old, next]);
  // A page that gives a field a new value means it, unless the reader is typing there.
  if (touched.has(old) && (hasFocus || from.defaultValue === to.defaultValue)) {
    if (from.files) to.files = from.files;
    else if (from.matches("[type=checkbox], [type=radio]")) to.checked = from.checked;
    else to.value = from.value;
  }
  if (typeof from.selectionStart === "number")
    to.setSelectionRange(from.selectionStart, from.selectionEnd, from.selectionDirection ?? undefined);
}

/**
 * Notes the state of the controls in an element. The result restores it in the element's new content.
 * @param {Element} parent
 */
export function keepControls(parent) {
  const [all, focused] = [controlsOf(parent), document.activeElement];
  const kept = all
    .filter((it) => it === focused || it === opener || touched.has(it))
    .map((old) => ({ old, find: locate(old, all), left: old.scrollLeft, top: old.scrollTop }));
  return () => {
    const fresh = kept.length ? controlsOf(parent) : [];
    for (const { old, find, left, top } of kept) {
      const next = find(fresh);
      if (next && next !== old) copyInput(old, next, old === focused);
      if (next && touched.has(old)) touched.add(next);
      if (left || top) next?.scrollTo(left, top);
      if (old !== focused && old !== opener) continue;
      // If its row is gone, the focus stays nearby, and never moves to the button of another row.
      if (!next && !parent.hasAttribute("tabindex")) parent.setAttribute("tabindex", "-1");
      const heir = next ?? /** @type {HTMLElement} */ (parent);
      if (old === opener) opener = heir;
      if (old === focused) heir.focus({ preventScroll: true });
    }
  };
}

/**
 * The selected text of an element, with the whole texts in which the selection begins and ends.
 * @param {Element} parent
 */
export function selectionIn(parent) {
  const selection = getSelection();
  const range = selection?.rangeCount && !selection.isCollapsed ? selection.getRangeAt(0) : null;
  if (!range?.intersectsNode(parent)) return null;
  const texts = textsOf(parent);
  const selected = texts.filter((it) => range.intersectsNode(it));
  const [first, last] = [selected[0], selected.at(-1)];
  if (!first || !last) return null;
  const context = selected.map((it) => it.data).join("");
  return {
    context,
    at: texts.slice(0, texts.indexOf(first)).reduce((sum, it) => sum + it.length, 0),
    begin: first === range.startContainer ? range.startOffset : 0,
    end: context.length - (last === range.endContainer ? last.length - range.endOffset : 0),
  };
}

/** @param {Node} node @returns {Text[]} */
const textsOf = (node) => (node instanceof Text ? [node] : [...node.childNodes].flatMap(textsOf));

/**
 * Selects the same text again, at its occurrence that is nearest to the old place.
 * @param {Element} parent
 * @param {NonNullable<ReturnType<typeof selectionIn>>} old
 */
export function selectAgain(parent, { context, at, begin, end }) {
  const whole = parent.textContent ?? "";
  const places = [whole.lastIndexOf(context, at), whole.indexOf(context, at)].filter((it) => it >= 0);
  const [start] = places.sort((one, other) => Math.abs(one - at) - Math.abs(other - at));
  if (start === undefined) return;
  const range = new Range();
  let offset = -start;
  for (const text of textsOf(parent)) {
    if (offset <= begin && begin < offset + text.length) range.setStart(text, begin - offset);
    if (offset < end && end <= offset + text.length) range.setEnd(text, end - offset);
    offset += text.length;
  }
  getSelection()?.removeAllRanges();
  getSelection()?.addRange(range);
}
