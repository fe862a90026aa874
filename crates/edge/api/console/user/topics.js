// The part of a user's form that asks for a role, own topics, or all topics.

import { call } from "../api.js";
import { field, select, variants } from "../controls.js";
import { fill } from "../dom.js";
import { ALL_TOPICS, BINDING, area, lines, ruleField } from "../fields.js";
import { hint, muted, name } from "../parts.js";

/** @import { Child, Schemas } from "../types.js" */

/** @typedef {Pick<Schemas["UserChanges"], "publish" | "subscribe" | "roles" | "bind_client_id">} Rights */
/** @typedef {{element: Child, read(): Rights}} Answer */

const ROLES_SHOWN = 20;
const SYNTAX = "One topic filter per line, with %u for the user name. An empty field allows no topic.";
const DEFAULT_ROLES = "The tenant's default roles apply in addition.";

/** An empty list stays, because it keeps the user from gaining the topics of default roles. @param {Schemas["User"] | null} user */
const withoutRoles = (user) => (user?.roles?.length === 0 ? [] : null);

/** Reads only what was edited, so that a new password changes no rights. @param {Schemas["User"]} user @returns {Answer} */
function presentRules(user) {
  const [publish, subscribe, roles] = [
    ruleField("May publish to", user.publish),
    ruleField("May subscribe to", user.subscribe),
    ruleField("Topic roles", user.roles),
  ];
  const help = hint(
    `${SYNTAX} A star sets no list, so that only roles allow topics.`,
    ` Topic roles take one name per line, or a star for no list. ${DEFAULT_ROLES}`,
    " With an empty field, only their denials apply.",
    user.acl && " If you change both lists of topics, they replace the user's acl.",
  );
  return {
    element: [help, publish.element, subscribe.element, roles.element],
    read: () => ({ publish: publish.read(), subscribe: subscribe.read(), roles: roles.read() }),
  };
}

/** @param {Schemas["User"] | null} user @param {Child} offered the tenant's roles @returns {Answer} */
function onlyRoles(user, offered) {
  const names = area(user?.roles?.join("\n"));
  function read() {
    const roles = lines(names.value).map((it) => it.trim());
    if (!roles.length) throw new Error("name a role, or choose own topics");
    return { publish: null, subscribe: null, roles };
  }
  return { element: [hint("One name per line. ", offered), field("Topic roles", names)], read };
}

/** @param {Schemas["User"] | null} user @returns {Answer} */
function ownTopics(user) {
  const usual = { publish: ["devices/%u/up"], subscribe: ["devices/%u/#"] };
  const [up, down] = [ruleField("May publish to", usual.publish), ruleField("May subscribe to", usual.subscribe)];
  function read() {
    const [publish = usual.publish, subscribe = usual.subscribe] = [up.read(), down.read()];
    return { publish, subscribe, roles: withoutRoles(user) };
  }
  return { element: [hint(`${SYNTAX} ${DEFAULT_ROLES}`), up.element, down.element], read };
}

/**
 * @param {Schemas["User"] | null} user
 * @returns {Answer}
 */
const allTopics = (user) => ({
  element: hint(
    `The user gets the rules ${ALL_TOPICS.join(", ")} for both directions, so it can read and write the topics of all `,
    "other devices. The denials of default roles still apply.",
  ),
  read: () => ({ publish: ALL_TOPICS, subscribe: ALL_TOPICS, roles: withoutRoles(user) }),
});

/** @param {string} tenant @returns {Promise<Child>} */
async function rolesOf(tenant) {
  const query = { limit: ROLES_SHOWN };
  const { items, next } = await call("get", "/v1/tenants/{tenant}/roles", { path: { tenant }, query });
  if (!items.length) return 'The tenant has no roles yet. Add one on the page "Topic roles".';
  return ["The tenant has ", items.map((it, at) => [at > 0 && ", ", name(it.name)]), next ? " and more." : "."];
}

/**
 * @param {string} tenant
 * @param {Schemas["User"] | null} user null for a new one
 */
export function topicFields(tenant, user) {
  const labels = /** @type {Record<"present" | "role" | "own" | "all", string>} */ ({
    ...(user && { present: "Present rules" }),
    role: "Role",
    own: "Own topics",
    all: "All topics",
  });
  const [kind, offered] = [select(labels, user ? "present" : "own"), muted()];
  const answers = {
    present: user && presentRules(user),
    role: onlyRoles(user, offered),
    own: ownTopics(user),
    all: allTopics(user),
  };
  // The names are only a help: the node checks the roles when it saves the user.
  kind.onchange = async () => kind.value === "role" && fill(offered, await rolesOf(tenant).catch(() => null));
  const replaces = user && hint("This choice replaces the user's present rules and roles.");
  const details = variants(kind, {
    present: answers.present?.element,
    role: [replaces, answers.role.element],
    own: [replaces, answers.own.element],
    all: [replaces, answers.all.element],
  });
  const binding = BINDING.edit("Bind client ids to the name", user?.bind_client_id ?? undefined);
  /** @returns {Rights} */
  function read() {
    const isBound = binding.read();
    // Null would leave a binding as it is.
    const bind_client_id = isBound === undefined ? undefined : isBound === true;
    return { ...answers[kind.value]?.read(), bind_client_id };
  }
  return { element: [field("Topics", kind), details, binding.element], read };
}
