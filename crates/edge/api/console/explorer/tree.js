// The topics that the explorer has seen, with their recent messages, in bounded memory. Nothing here draws.

/** @typedef {{at: number, qos: number, retain: boolean, content: Uint8Array}} Message */

/** Maximum number of branches: topics, and the levels above them. */
export const BRANCHES_MAX = 100_000;

/** Maximum memory for branches and messages. A paused explorer takes as much again, at most. */
export const BYTES_MAX = 64 << 20;

/** Maximum number of messages of one topic. */
export const HISTORY_MAX = 100;

/** Estimates of the memory that a browser needs beside the bytes of topics and payloads. */
const [BRANCH_BYTES, MESSAGE_BYTES] = [200, 300];

/** A full tree frees this share of its limits at once, so that it does not have to for each message. */
const FREED = 0.2;

const ORDER = new Intl.Collator("en", { numeric: true });

/** @param {Message} message */
const sizeOf = (message) => MESSAGE_BYTES + message.content.length;

/** A level of a topic. */
export class Branch {
  /** @type {Map<string, Branch> | null} */
  children = null;
  /** The children in their order. New ones are appended, and sorted when they are shown. @type {Branch[] | null} */
  sorted = null;
  isSorted = true;
  isOpen = false;
  /** The recent messages of this very topic, the newest last. @type {Message[]} */
  history = [];
  /** Number of messages of this very topic. */
  received = 0;
  /** Number of topics and of messages here and below. */
  topics = 0;
  messages = 0;
  depth = 0;

  /**
   * @param {Branch | null} parent
   * @param {string} name
   * @param {string} topic
   */
  constructor(parent, name, topic) {
    this.parent = parent;
    this.name = name;
    this.topic = topic;
    if (parent) this.depth = parent.depth + 1;
  }

  inOrder() {
    this.sorted ??= [...(this.children?.values() ?? [])];
    if (!this.isSorted) this.sorted.sort((one, other) => ORDER.compare(one.name, other.name));
    this.isSorted = true;
    return this.sorted;
  }
}

export class TopicTree {
  root = new Branch(null, "", "");
  /** The topic that keeps its whole history while others lose theirs. @type {Branch | null} */
  chosen = null;
  /** Rises when branches come or go. */
  shape = 0;
  bytes = 0;
  branches = 0;
  /** Number of topics that were dropped to make room, and of messages that a pause had no room for. */
  forgotten = 0;
  missed = 0;
  /** The topics with messages; the one that has been silent longest comes first. @type {Set<Branch>} */
  #recent = new Set();
  #historyMax = HISTORY_MAX;
  /** During a pause: the newest message and the count of each topic. @type {Map<string, [Message, number]> | null} */
  #held = null;
  #heldBytes = 0;

  get isPaused() {
    return !!this.#held;
  }

  pause() {
    this.#held ??= new Map();
  }

  resume() {
    const held = this.#held ?? [];
    [this.#held, this.#heldBytes] = [null, 0];
    for (const [topic, [message, times]] of held) this.#store(topic, message, times);
  }

  /**
   * @param {string} topic
   * @param {Message} message
   */
  add(topic, message) {
    if (!this.#held) return this.#store(topic, message, 1);
    const [last, times = 0] = this.#held.get(topic) ?? [];
    const growth = sizeOf(message) + (last ? -sizeOf(last) : BRANCH_BYTES + 2 * topic.length);
    if (this.#heldBytes + growth > BYTES_MAX) return void this.missed++;
    this.#heldBytes += growth;
    this.#held.set(topic, [message, times + 1]);
  }

  /**
   * The rows of the tree from top to bottom. A search shows the topics that contain its text, in open branches.
   * @param {string} search
   */
  rows(search) {
    const found = search ? this.#find(search.toLowerCase()) : null;
    const [rows, stack] = [/** @type {Branch[]} */ ([]), [this.root]];
    for (let branch; (branch = stack.pop());) {
      if (branch.parent) rows.push(branch);
      if (!branch.children || (branch.parent && !found && !branch.isOpen)) continue;
      for (const child of branch.inOrder().toReversed()) if (!found || found.has(child)) stack.push(child);
    }
    return rows;
  }

  /** The topics that contain a text, and the branches above them. @param {string} text in lower case */
  #find(text) {
    const found = new Set();
    for (const topic of this.#recent) {
      if (!topic.topic.toLowerCase().includes(text)) continue;
      for (let /** @type {Branch | null} */ it = topic; it && !found.has(it); it = it.parent) found.add(it);
    }
    return found;
  }

  /**
   * @param {string} topic
   * @param {Message} message
   * @param {number} times
   */
  #store(topic, message, times) {
    const branch = this.#branchOf(topic);
    const isNew = !this.#recent.delete(branch);
    this.#recent.add(branch);
    if (isNew) this.shape++;
    branch.received += times;
    this.#count(branch, Number(isNew), times);
    branch.history.push(message);
    this.bytes += sizeOf(message);
    this.#shorten(branch, branch === this.chosen ? HISTORY_MAX : this.#historyMax);
    if (this.bytes > BYTES_MAX || this.branches > BRANCHES_MAX) this.#makeRoom();
  }

  /** @param {string} topic */
  #branchOf(topic) {
    let [branch, end] = [this.root, -1];
    for (const name of topic.split("/")) {
      end += 1 + name.length;
      let child = branch.children?.get(name);
      if (!child) {
        child = new Branch(branch, name, topic.slice(0, end));
        (branch.children ??= new Map()).set(name, child);
        branch.sorted?.push(child);
        branch.isSorted = false;
        this.branches++;
        this.bytes += BRANCH_BYTES + 2 * end;
      }
      branch = child;
    }
    return branch;
  }

  /** @type {(branch: Branch, topics: number, messages: number) => void} */
  #count(branch, topics, messages) {
    for (let /** @type {Branch | null} */ it = branch; it; it = it.parent) {
      it.topics += topics;
      it.messages += messages;
    }
  }

  /** @type {(branch: Branch, length: number) => void} */
  #shorten({ history }, length) {
    for (const old of history.splice(0, Math.max(0, history.length - length))) this.bytes -= sizeOf(old);
  }

  /** Shortens the histories first. If that is not enough, forgets the topics that have been silent longest. */
  #makeRoom() {
    const isLarge = () => this.bytes > (1 - FREED) * BYTES_MAX;
    const chosen = this.chosen?.history ?? [];
    // Large payloads of the chosen topic must not crowd out all other topics.
    while (this.chosen && chosen.length > 1 && chosen.reduce((sum, it) => sum + sizeOf(it), 0) > FREED * BYTES_MAX)
      this.#shorten(this.chosen, chosen.length >> 1);
    while (isLarge() && this.#historyMax > 1) {
      this.#historyMax >>= 1;
      for (const branch of this.#recent) if (branch !== this.chosen) this.#shorten(branch, this.#historyMax);
    }
    for (const branch of this.#recent) {
      if (!isLarge() && this.branches <= (1 - FREED) * BRANCHES_MAX) break;
      if (branch !== this.chosen) this.#forget(branch);
    }
  }

  /** @param {Branch} topic */
  #forget(topic) {
    this.#recent.delete(topic);
    this.#shorten(topic, 0);
    this.#count(topic, -1, -topic.received);
    topic.received = 0;
    for (let it = topic; it.parent && !it.topics; it = it.parent) {
      it.parent.children?.delete(it.name);
      Object.assign(it.parent, { sorted: null, isSorted: false });
      this.branches--;
      this.bytes -= BRANCH_BYTES + 2 * it.topic.length;
    }
    this.forgotten++;
    this.shape++;
  }
}
