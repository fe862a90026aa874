// Draws the tree of topics. Only the rows in view have elements, and a row keeps its element while its value changes.

import { h, visible } from "../dom.js";
import { count, counted, cut } from "../format.js";
import { isAnythingPressed } from "../interaction.js";
import { afterProperties } from "../packets.js";
import { preview } from "../payload.js";

/** @import { Session } from "./session.js" */
/** @import { Branch, Message } from "./tree.js" */
/** @typedef {{element: HTMLElement, value: Text, counts: Text, shown?: Message}} Row */

/** The height of a row in pixels, as in explorer.css. */
const ROW_HEIGHT = 28;

/** Rows beyond each edge, so that scrolling shows no gap. */
const SPARE_ROWS = 6;

const NAME_MAX = 120;
const INDENTS_MAX = 12;

let lastId = 0;

export class TopicList {
  #canvas = h("div", { role: "none" });
  element = h("div", { class: "topics", role: "tree", "aria-label": "Topics", tabindex: 0 }, this.#canvas);
  /** All rows, also those out of view. @type {Branch[]} */
  #rows = [];
  /** What `#rows` was made from. */
  #source = "";
  /** @type {Map<Branch, Row>} */
  #drawn = new Map();
  #session;
  #chosen;

  /**
   * @param {Session} session
   * @param {() => void} chosen is called after the reader has chosen a topic
   */
  constructor(session, chosen) {
    this.#session = session;
    this.#chosen = chosen;
    this.element.onscroll = () => this.#paint();
    this.element.onkeydown = (event) => this.#handleKey(event.key) && event.preventDefault();
  }

  get isEmpty() {
    return !this.#rows.length;
  }

  draw() {
    const { tree, search } = this.#session;
    const source = `${tree.shape} ${search}`;
    if (source !== this.#source && !isAnythingPressed()) {
      // New topics further up must not move the rows that the reader looks at.
      const top = Math.floor(this.element.scrollTop / ROW_HEIGHT);
      const anchor = top ? this.#rows[top] : undefined;
      [this.#rows, this.#source] = [tree.rows(search), source];
      this.#canvas.style.height = `${this.#rows.length * ROW_HEIGHT}px`;
      const moved = anchor ? this.#rows.indexOf(anchor) : -1;
      if (moved >= 0 && moved !== top) this.element.scrollTop += (moved - top) * ROW_HEIGHT;
    }
    this.#paint();
  }

  #paint() {
    const first = Math.max(0, Math.floor(this.element.scrollTop / ROW_HEIGHT) - SPARE_ROWS);
    const inView = this.#rows.slice(first, first + Math.ceil(this.element.clientHeight / ROW_HEIGHT) + 2 * SPARE_ROWS);
    for (const [branch, { element }] of this.#drawn) {
      if (!inView.includes(branch) && this.#drawn.delete(branch)) element.remove();
    }
    inView.forEach((branch, at) => {
      const row = this.#drawn.get(branch) ?? this.#newRow(branch);
      const next = this.#canvas.children[at] ?? null;
      if (next !== row.element) this.#canvas.insertBefore(row.element, next);
      row.element.style.top = `${(first + at) * ROW_HEIGHT}px`;
      this.#update(row, branch);
    });
    const active = this.#session.tree.chosen && this.#drawn.get(this.#session.tree.chosen);
    if (active) this.element.setAttribute("aria-activedescendant", active.element.id);
    else this.element.removeAttribute("aria-activedescendant");
  }

  /** @param {Branch} branch */
  #newRow(branch) {
    const [value, counts, arrow] = [new Text(), new Text(), h("i")];
    const element = h(
      "div",
      { role: "treeitem", id: `topic-${++lastId}`, "aria-level": branch.depth },
      arrow,
      branch.name ? h("b", {}, cut(branch.name, NAME_MAX)) : h("em", {}, "(empty level)"),
      " ",
      h("code", {}, value),
      " ",
      h("span", {}, counts),
    );
    element.style.paddingLeft = `${Math.min(branch.depth - 1, INDENTS_MAX)}rem`;
    element.onclick = ({ target }) => {
      const toggles = target === arrow || branch === this.#session.tree.chosen;
      this.#choose(branch, toggles ? !branch.isOpen : true);
    };
    /** @type {Row} */
    const row = { element, value, counts };
    this.#drawn.set(branch, row);
    return row;
  }

  /** @type {(row: Row, branch: Branch) => void} */
  #update(row, branch) {
    const newest = branch.history.at(-1);
    if (newest !== row.shown)
      row.value.data = newest ? visible(preview(afterProperties(newest.content, 0)).replace(/\s+/g, " ")) : "";
    row.shown = newest;
    const hasChildren = !!branch.children?.size;
    const counts = hasChildren
      ? `${counted(branch.topics, "topic")}, ${counted(branch.messages, "message")}`
      : `${count(branch.received)}×`;
    if (row.counts.data !== counts) row.counts.data = counts;
    row.element.ariaExpanded = hasChildren ? String(branch.isOpen || !!this.#session.search) : null;
    row.element.ariaSelected = String(branch === this.#session.tree.chosen);
  }

  /** @type {(branch: Branch, isOpen: boolean) => void} */
  #choose(branch, isOpen) {
    if (branch.children && isOpen !== branch.isOpen) [branch.isOpen, this.#source] = [isOpen, ""];
    // A topic that a search has found stays in the list when the search is cleared.
    for (let above = branch.parent; above; above = above.parent) above.isOpen = true;
    this.#session.tree.chosen = branch;
    this.draw();
    this.#chosen();
  }

  /**
   * Returns whether the key is one of the tree's.
   * @param {string} key
   */
  #handleKey(key) {
    const { chosen } = this.#session.tree;
    const at = chosen ? this.#rows.indexOf(chosen) : -1;
    const isOpen = !!chosen?.children && chosen.isOpen;
    /** @type {Record<string, Branch | null | undefined>} */
    const targets = {
      ArrowDown: this.#rows[at + 1],
      ArrowUp: this.#rows[at - 1],
      Home: this.#rows[0],
      End: this.#rows.at(-1),
      ArrowRight: isOpen ? this.#rows[at + 1] : chosen,
      ArrowLeft: isOpen || !chosen?.parent?.parent ? chosen : chosen.parent,
    };
    const target = targets[key];
    if (!target) return key in targets;
    const folds = target === chosen && (key === "ArrowLeft" || key === "ArrowRight");
    this.#choose(target, folds ? key === "ArrowRight" : target.isOpen);
    const top = this.#rows.indexOf(target) * ROW_HEIGHT;
    this.element.scrollTop = Math.min(
      top,
      Math.max(this.element.scrollTop, top + ROW_HEIGHT - this.element.clientHeight),
    );
    return true;
  }
}
