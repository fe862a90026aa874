// Imports users from files, and exports them again.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { HOSTILE, assertAccessible, open } from "../browser.js";
import { until } from "../cluster.js";
import { device, logIn } from "../devices.js";

const quoted = (text) => `"${text.replaceAll('"', '""')}"`;

/** A line as EMQX stores it with SHA-256 and the salt as a suffix, and as a spreadsheet saves it. */
function line(user, password) {
  const salt = createHash("md5").update(user).digest("hex");
  const hash = createHash("sha256").update(`${password}${salt}`).digest("hex");
  return `${quoted(user)};${hash};${salt};FALSE`;
}

const sheet = (...lines) =>
  ["\ufeffUsers of the fleet;;;", ";;;", "User_ID;Password_Hash;Salt;Is_Superuser", ...lines].join("\r\n");

/** Names that a spreadsheet would change, and similar ones that it would not. */
const DEVICES = ["pump", "=1+1", "007", "Mar-1", "marine", "TRUE", "'t Hoen", "'-1", "Ölpumpe", 'a,"b"'];

const withoutSecrets = (file) => file.replace(/,bfs_\w{26}$/gm, ",SECRET");
const secretOfPump = (file) => /^"pump",(.*)$/m.exec(file)[1];

export default function (shared) {
  const choose = (text) =>
    shared.tab
      .getByLabel("CSV or JSON file")
      .setInputFiles({ name: "users.csv", mimeType: "text/csv", buffer: Buffer.from(text) });
  const names = async (tenant) =>
    (await shared.cluster.api("GET", `/v1/tenants/${tenant}/users?limit=1000`)).items.map((it) => it.name);

  async function openImport(tenant) {
    await shared.cluster.api("POST", "/v1/tenants", { name: tenant });
    await shared.tab.visit(`t/${tenant}/users`, "No users yet");
    await shared.tab.click("Import");
  }

  async function exported(tab, withHashes) {
    await tab.click("Export");
    if (withHashes) await tab.getByLabel("Include the password hashes").check();
    await assertAccessible(tab, "export");
    const [file] = await Promise.all([tab.waitForEvent("download"), tab.click("Export", "dialog")]);
    return readFileSync(await file.path(), "utf8");
  }

  /** The file that the browser saves after this button of a dialog. */
  async function downloaded(button) {
    const [file] = await Promise.all([shared.tab.waitForEvent("download"), shared.tab.click(button, "dialog")]);
    return readFileSync(await file.path(), "utf8");
  }

  it("names the mistakes of a file by line, and changes nothing", async () => {
    const { tab } = shared;
    await openImport("moved");
    await choose(`user_id,publish\na,\nb,${quoted(`#/${HOSTILE}`)}\na,\n`);
    await tab.click("Import", "dialog");
    await tab.sees("No user was imported", "dialog");
    await tab.sees("<script>alert(2)</script>", "dialog tr:has(td:text-is('3'))");
    await tab.sees("Line 2 has a user of the same name", "dialog tr:has(td:text-is('4'))");
    await assertAccessible(tab, "mistakes of an import");
    assert.deepEqual(await names("moved"), []);
  });

  it("imports hashes of EMQX after a dry run, and devices connect with their old passwords", async () => {
    const { tab, cluster } = shared;
    await choose(sheet(line("pump", "old password"), ";;;", line(HOSTILE, "x"), line("=1+1", "y")));
    await tab.click("Dry run", "dialog");
    await tab.sees("whether the salt stands before or after the password", "dialog");
    await tab.getByLabel("Salt position").selectOption("suffix");
    await tab.click("Dry run", "dialog");
    await tab.sees("has no topic rules", "dialog");
    await tab.getByLabel("Give all topics").check();
    await tab.click("Dry run", "dialog");
    await tab.sees("The file is valid", "dialog");
    assert.deepEqual(await names("moved"), []);

    await tab.click("Import", "dialog");
    await tab.sees("The import of 3 users is complete", "dialog");
    await assertAccessible(tab, "result of an import");
    await tab.click("Close", "dialog");
    await tab.sees(HOSTILE, "main table");
    for (const node of cluster.nodes) {
      const connect = () => device(node, "moved", "pump", { user: "pump", password: "old password" });
      await (await until("the node has the user", () => connect().catch(() => null))).endAsync();
    }
  });

  it("exports a file that imports to the same users, with hashes only for an admin", async () => {
    const { tab, cluster, browser } = shared;
    const file = await exported(tab, true);
    assert.match(file, /^\ufeffuser_id,password_hash,.*\n"'=1\+1","\$sha256\$suffix\$/s);
    await openImport("copied");
    await choose(file);
    await tab.click("Import", "dialog");
    await tab.sees("The import of 3 users is complete", "dialog");
    await tab.click("Close", "dialog");
    assert.equal(await exported(tab, true), file);
    await until("the audit log has the imported users and the export", async () => {
      const { items } = await cluster.api("GET", "/v1/tenants/copied/audit");
      return items.some((it) => it.changes?.length === 3) && items.some((it) => it.path.includes("with-hashes"));
    });

    const viewer = await open(browser, cluster.cli("console", "--tenant", "copied", "--role", "viewer"));
    await viewer.visit("t/copied/users", "pump");
    assert.equal(await viewer.getByRole("button", { name: "Import" }).count(), 0);
    assert.doesNotMatch(await exported(viewer, false), /sha256/);
    await viewer.context().close();
  });

  it("shows and cancels an import that another node runs", async () => {
    const { tab, cluster } = shared;
    // Hashing all of them would take ten minutes, so the import cannot end before it is cancelled.
    const lines = Array.from({ length: 24_000 }, (_, number) => `meter-${number},secret\n`);
    const started = await fetch(`${cluster.nodes[1].url}/v1/tenants/copied/user-import?all_topics=true`, {
      method: "POST",
      headers: { Authorization: `Bearer ${cluster.key}` },
      body: `user_id,password\n${lines.join("")}`,
    });
    assert.equal(started.status, 202);
    await tab.click("Import");
    await tab.sees(/^[1-9][\d,]* of 24,000 users/, "dialog");
    await assertAccessible(tab, "progress of an import");
    await tab.click("Cancel import", "dialog");
    await tab.sees("The import was cancelled after", "dialog");
    await tab.click("Close", "dialog");
  });

  const list = `user_id\n${DEVICES.map(quoted).join("\n")}\n`;
  let secrets;

  it("generates secrets for a list of devices, and saves them as the command does", async () => {
    const { tab, cluster } = shared;
    await openImport("listed");
    await choose(list);
    await tab.getByLabel("Generate and download secrets").check();
    await tab.getByLabel("Give all topics").check();
    secrets = await downloaded("Import");
    await tab.sees("The import of 10 users is complete", "dialog");
    await assertAccessible(tab, "secrets of an import");
    assert.equal(await downloaded("Download again"), secrets);
    await tab.click("Close", "dialog");
    await (await logIn(cluster.nodes[0], "listed", "pump", secretOfPump(secrets))).endAsync();

    const [input, output] = ["devices.csv", "secrets.csv"].map((it) => join(cluster.folder, it));
    writeFileSync(input, list);
    cluster.cli("user", "import", input, "--tenant", "by-command", "--all-topics", "--generate-secrets", output);
    assert.equal(withoutSecrets(secrets), withoutSecrets(readFileSync(output, "utf8")));
  });

  it("asks before new secrets lock devices out, and can keep the old ones", async () => {
    const { tab, cluster } = shared;
    await tab.click("Import");
    await choose(list);
    assert.equal(await tab.getByRole("button", { name: "Download again" }).count(), 0);
    await tab.getByLabel("Generate and download secrets").check();
    await tab.getByLabel("Replace users that exist").check();
    await tab.click("Import", "dialog");
    await tab.sees("The import replaces 10 users", "dialog");
    await tab.click("Back", "dialog");
    await tab.sees("Nothing was changed", "dialog");
    await tab.getByLabel(/^Old passwords/).selectOption("1d");
    const later = await downloaded("Import");
    await tab.sees("The import of 10 users is complete", "dialog");
    await tab.click("Close", "dialog");
    await tab.sees("two passwords", "main table");
    assert.notEqual(secretOfPump(later), secretOfPump(secrets));
    for (const file of [later, secrets])
      await (await logIn(cluster.nodes[0], "listed", "pump", secretOfPump(file))).endAsync();
  });

  it("names the command for a file that is too large", async () => {
    const { tab, cluster } = shared;
    const file = join(cluster.folder, "large.csv");
    writeFileSync(file, Buffer.alloc((32 << 20) + 1));
    await tab.click("Import");
    await tab.getByLabel("CSV or JSON file").setInputFiles(file);
    await tab.click("Dry run", "dialog");
    await tab.sees("bifrust user import", "dialog [role=alert]");
    await tab.click("Close", "dialog");
  });
}
