// Keycloak in its production mode, with a certificate of a private CA, on a loopback address of its own.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomBytes, randomInt } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setDefaultCACertificates } from "node:tls";
import { fileURLToPath } from "node:url";
import { until } from "../cluster.js";

const HOME = fileURLToPath(new URL("../../../../target/tools/keycloak", import.meta.url));

function requireInstalled() {
  const [installed, wanted] = [join(HOME, "installed"), new URL("version", import.meta.url)];
  const isCurrent = existsSync(installed) && readFileSync(installed).equals(readFileSync(wanted));
  assert.ok(isCurrent, "the current version of Keycloak is missing: run tests/install full");
}

export class Keycloak {
  folder = mkdtempSync(join(tmpdir(), "bifrust-keycloak-"));
  caFile = join(this.folder, "ca.pem");
  host = `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(2, 255)}`;
  url = `https://${this.host}:8443`;
  password = randomBytes(12).toString("hex");

  #issueCertificate() {
    const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    const openssl = (words) =>
      execFileSync("openssl", `${request} ${words}`.split(" "), { cwd: this.folder, stdio: "pipe" });
    openssl("-subj /CN=ca -keyout ca.key -out ca.pem");
    const extensions = `-addext subjectAltName=IP:${this.host} -addext basicConstraints=CA:FALSE`;
    openssl(`-subj /CN=keycloak -CA ca.pem -CAkey ca.key ${extensions} -keyout server.key -out server.pem`);
    setDefaultCACertificates([readFileSync(this.caFile, "utf8")]);
  }

  async start() {
    requireInstalled();
    this.#issueCertificate();
    const env = {
      ...process.env,
      // This run is too short to gain from Java's optimising compiler.
      JAVA_OPTS_APPEND: `-XX:TieredStopAtLevel=1 -Djava.io.tmpdir=${this.folder}`,
      KC_BOOTSTRAP_ADMIN_USERNAME: "admin",
      KC_BOOTSTRAP_ADMIN_PASSWORD: this.password,
      KC_CACHE: "local",
      KC_HOSTNAME: this.url,
      KC_HTTP_HOST: this.host,
      KC_HTTPS_CERTIFICATE_FILE: join(this.folder, "server.pem"),
      KC_HTTPS_CERTIFICATE_KEY_FILE: join(this.folder, "server.key"),
    };
    const file = join(this.folder, "log");
    const log = openSync(file, "a");
    const child = spawn(join(HOME, "bin/kc.sh"), ["start", "--optimized"], { env, stdio: ["ignore", log, log] });
    this.child = child;
    process.on("exit", () => child.kill());
    const isReady = async () => {
      if (child.exitCode !== null) throw new Error(readFileSync(file, "utf8"));
      return (await fetch(`${this.url}/realms/master`).catch(() => null))?.ok;
    };
    await until("Keycloak is ready", isReady, 900);
  }

  async stop() {
    // The script passes SIGTERM on to Java.
    if (this.child?.kill()) await once(this.child, "exit");
    rmSync(this.folder, { recursive: true });
  }

  /** The answer of a realm's token endpoint. */
  async tokens(realm, fields) {
    const url = `${this.url}/realms/${realm}/protocol/openid-connect/token`;
    return (await fetch(url, { method: "POST", body: new URLSearchParams(fields) })).json();
  }

  /** Calls the admin API below `/admin/realms`. */
  async admin(method, path, body) {
    const login = { grant_type: "password", client_id: "admin-cli", username: "admin", password: this.password };
    const { access_token } = await this.tokens("master", login);
    const headers = { Authorization: `Bearer ${access_token}`, "Content-Type": "application/json" };
    const response = await fetch(`${this.url}/admin/realms${path}`, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${path}: ${response.status} ${text}`);
    return text && JSON.parse(text);
  }
}
