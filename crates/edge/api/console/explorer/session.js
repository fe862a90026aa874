// The explorer's connection and what it has received. Both outlive the page, and end with the console's login.

import { call, login, unlessMissing } from "../api.js";
import { Connection } from "../connection.js";
import { TopicTree } from "./tree.js";

/** @typedef {{url: string, id: string, user: string}} Target */

/** A tab has at most one session, which belongs to one tenant. @type {Session | null} */
let current = null;

export const currentSession = () => current;

function endSession() {
  current?.connection.close();
  current = null;
}

login.addEventListener("left", endSession);

export class Session {
  tree = new TopicTree();
  /** @type {Set<string>} */
  filters = new Set();
  search = "";
  isAccepted = false;
  /** Why the connection has ended; empty while it lasts. */
  ended = "";

  /**
   * Replaces the present session.
   * @param {string} tenant
   * @param {Target} target
   */
  constructor(tenant, target) {
    this.tenant = tenant;
    this.target = target;
    this.connection = new Connection(
      target.url,
      // A copy, because the content is a part of a larger frame.
      ({ topic, qos, retain, content }) =>
        this.tree.add(topic, { at: Date.now(), qos, retain, content: content.slice() }),
      (why) => (this.ended = why),
    );
    endSession();
    current = this;
  }

  /** @param {string} password */
  async logIn(password) {
    await this.connection.connect(this.target.id, this.target.user, password);
    try {
      // The credentials choose the tenant, and the page of one tenant must not show the messages of another.
      const path = { tenant: this.tenant, client_id: this.target.id };
      const found = await unlessMissing(call("get", "/v1/tenants/{tenant}/clients/{client_id}", { path }));
      if (!found?.connected) throw new Error(`this address and user name do not lead to the tenant ${this.tenant}`);
    } catch (error) {
      this.connection.close();
      throw error;
    }
    this.isAccepted = true;
  }

  /** @param {string} filter */
  async subscribe(filter) {
    await this.connection.subscribe(filter);
    this.filters.add(filter);
  }

  /** @param {string} filter */
  async unsubscribe(filter) {
    await this.connection.unsubscribe(filter);
    this.filters.delete(filter);
  }
}
