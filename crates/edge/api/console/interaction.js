// Knows what the reader is in the middle of. A browser drops a click if the element is replaced or moved between the
// press and the release, so redraws wait for that long.

/** On a touch screen, the click follows the release after a moment. */
const CLICK_WITHIN_MS = 300;

/** What a pointer or the space bar holds down, or where an input method composes a character. @type {Node | null} */
let pressed = null;
let releaseTimer = 0;

/** The newest redraw of each element that has to wait. @type {Map<Element, () => void>} */
const waiting = new Map();

/** Each redraw checks again whether it has to wait. */
function retry() {
  const all = [...waiting];
  waiting.clear();
  for (const [element, redraw] of all) if (element.isConnected) redraw();
}

/** @param {Event} event */
function press({ target }) {
  clearTimeout(releaseTimer);
  if (target instanceof Node) pressed = target;
}

/** The redraws follow the handlers of the present event. */
function retrySoon() {
  if (waiting.size) setTimeout(retry);
}

function release() {
  pressed = null;
  retrySoon();
}

function releaseSoon() {
  clearTimeout(releaseTimer);
  releaseTimer = setTimeout(release, CLICK_WITHIN_MS);
}

const early = { capture: true, passive: true };
for (const type of ["pointerdown", "compositionstart"]) addEventListener(type, press, early);
for (const type of ["pointerup", "pointercancel", "dragend"]) addEventListener(type, releaseSoon, early);
for (const type of ["click", "compositionend", "contextmenu"]) addEventListener(type, release, early);
for (const type of ["change", "focusout", "selectionchange", "keyup"]) addEventListener(type, retrySoon, early);
addEventListener("keydown", (event) => event.key === " " && isButton(event.target) && press(event), early);
addEventListener("keyup", (event) => event.key === " " && releaseSoon(), early);
addEventListener("blur", release);
// The page gets no event if a button is released over a menu or a scroll bar.
addEventListener("pointermove", (event) => pressed && !event.buttons && release(), early);

/** @param {EventTarget | null} target */
const isButton = (target) => target instanceof Element && target.matches("button, summary, [type=checkbox]");

export const isAnythingPressed = () => !!pressed;

/**
 * Whether replacing the content of an element now would drop a click, or close the list of a select.
 * @param {Element} element
 */
export function isInUse(element) {
  return element.contains(pressed) || (CSS.supports("selector(:open)") && !!element.querySelector("select:open"));
}

/**
 * Repeats a redraw after the reader's next step. It replaces the one that waits for the same element.
 * @param {Element} element
 * @param {(() => void) | null} redraw null if nothing has to wait any more
 */
export function postpone(element, redraw) {
  if (redraw) waiting.set(element, redraw);
  else waiting.delete(element);
}
