// Starts Corelog processes and Chromium for the tests.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { request } from "node:http";
import { createServer } from "node:net";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const ROOT = resolve(import.meta.dirname, "../../../..");
export const TARGET = process.env.CARGO_TARGET_DIR ?? join(ROOT, "target");
export const BINARY = process.env.CORELOG_BIN ?? join(TARGET, "release/corelog");
/** Generous, because other tests run at the same time. */
export const TIMEOUT_MS = 90_000;
const ANY_PORT = "127.0.0.1:0";

mkdirSync(join(TARGET, "scratch"), { recursive: true });
export const WORK = mkdtempSync(join(TARGET, "scratch/console-"));
const children = [];
process.env.XDG_CONFIG_HOME = join(WORK, "config");
let browser;
after(async () => {
  await (await browser)?.close();
  await Promise.all(children.map(kill));
  rmSync(WORK, { recursive: true, force: true });
});

export function start(program, args) {
  const child = spawn(program, args, { cwd: WORK });
  child.log = "";
  child.stderr.on("data", (text) => (child.log += text));
  children.push(child);
  return child;
}

export async function kill(child) {
  if (child.exitCode === null && child.signalCode === null && child.kill("SIGKILL"))
    await once(child, "exit");
}

/** Runs a program to its end and returns its standard output. */
export async function run(program, args, input = "") {
  const running = promisify(execFile)(program, args, { cwd: WORK, maxBuffer: 1 << 28 });
  running.child.stdin.on("error", () => {}).end(input);
  return (await running).stdout;
}

/** Retries `check` until it stops throwing, and returns its result. */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(250)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

export async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await promisify(server.close.bind(server))();
  return port;
}

export function writeFile(name, contents) {
  writeFileSync(join(WORK, name), contents);
  return join(WORK, name);
}

let serial = 0;

/** Starts `corelog dev` or `corelog broker`, and waits for its `ready` line. */
export async function startBroker(args, config = "") {
  const name = `broker-${++serial}`;
  const common = [
    "--dir",
    name,
    "--shards",
    "1",
    "--memory",
    "128MiB",
    "--kafka",
    ANY_PORT,
    "--native",
    ANY_PORT,
    "--admin",
    ANY_PORT,
  ];
  const file = writeFile(`${name}.toml`, `any-file-system = true\njournal = "64MiB"\n${config}`);
  const frontEnd = process.env.CONSOLE_DIR ? ["--console-dir", process.env.CONSOLE_DIR] : [];
  const child = start(BINARY, [...args, ...common, "--config", file, ...frontEnd]);
  const exited = once(child, "close").then(() => Promise.reject(new Error(child.log)));
  const [ready] = await Promise.race([once(createInterface(child.stdout), "line"), exited]);
  const field = (name) => ready.match(new RegExp(`\\b${name} ([^,\\s]+)`))?.[1];
  const [url, kafka] = [field("console"), field("kafka")];
  return {
    child,
    ready,
    url,
    kafka,
    start,
    cli: (args, input) => run(BINARY, [...args, "-b", kafka], input),
    run: (args, input) => run(BINARY, args, input),
    spawn: (args) => start(BINARY, [...args, "-b", kafka]),
    http: (method, path, options) => http(url, method, path, options),
    /** Returns the body of a successful API response. */
    async api(method, path, body, headers) {
      const response = await http(url, method, `/api/v1${path}`, { body, headers });
      assert.equal(response.status, 200, `${method} ${path}: ${response.text}`);
      return JSON.parse(response.text);
    },
  };
}

export const startDev = (config, ...args) =>
  startBroker(["dev", "--console", ANY_PORT, "--registry", ANY_PORT, ...args], config);

/** Starts a coordinator and three brokers, of which the first has a console. */
export async function startCluster() {
  const address = `127.0.0.1:${await freePort()}`;
  const config = writeFile("coordinator.toml", "any-file-system = true\n");
  const coordinator = start(BINARY, [
    "coordinator",
    "--id",
    "1",
    "--dir",
    "coordinator",
    "--listen",
    address,
    "--quorum",
    `1@${address}`,
    "--config",
    config,
  ]);
  const brokers = await Promise.all(
    ["1", "2", "3"].map((id) =>
      startBroker([
        "broker",
        "--id",
        id,
        "--coordinators",
        address,
        "--console",
        id === "1" ? ANY_PORT : "off",
      ]),
    ),
  );
  return Object.assign(brokers, { coordinator });
}

export const basic = (user, password = `${user}-password`) => ({
  authorization: `Basic ${btoa(`${user}:${password}`)}`,
});

/** Starts a broker whose console needs a sign-in. `admin` is a super user. */
export async function startSecured(consoleKeys = "") {
  const address = `127.0.0.1:${await freePort()}`;
  writeFile("admin.password", "admin-password");
  const config = `authorization = "acl"
    super-users = ["User:admin"]
    [[listeners]]
    name = "SASL"
    address = "${address}"
    protocol = "SASL_PLAINTEXT"
    [registry]
    bootstrap = "${address}"
    user = "admin"
    password-file = "admin.password"
    [console]
    bootstrap = "${address}"
    ${consoleKeys}`;
  return startDev(config, "--add-user", "admin=admin.password");
}

/** Unlike `fetch`, this can set `Host` and `Origin`. */
async function http(url, method, path, { body, headers } = {}) {
  const type = body === undefined ? {} : { "content-type": "application/json" };
  const sent = request(url, { method, path, agent: false, headers: { ...type, ...headers } });
  sent.end(typeof body === "object" ? JSON.stringify(body) : body);
  const [response] = await once(sent, "response");
  const bytes = Buffer.concat(await response.toArray());
  return { status: response.statusCode, headers: response.headers, bytes, text: bytes.toString() };
}

/** Opens a page. Its `errors` collect what the browser logs, and requests to other hosts. */
export async function openPage(url, options = {}) {
  const { chromium } = await import("playwright-core");
  browser ??= chromium.launch({
    executablePath: "/usr/bin/chromium-headless-shell",
    args: ["--disable-gpu"],
  });
  const page = await (
    await browser
  ).newPage({ viewport: { width: 1440, height: 900 }, ...options });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.errors = [];
  page.on(
    "console",
    (message) =>
      message.type() === "error" && page.errors.push(`${message.text()} ${message.location().url}`),
  );
  page.on("pageerror", (error) => page.errors.push(error.stack));
  page.on(
    "request",
    (it) =>
      new URL(it.url()).origin !== new URL(url).origin &&
      page.errors.push(`request to ${it.url()}`),
  );
  await page.goto(url);
  return Object.assign(page, {
    button: (name) => page.getByRole("button", { name, exact: true }).last(),
    link: (name) => page.getByRole("link", { name, exact: true }).first(),
    field: (name) => page.getByLabel(name, { exact: true }).last(),
    sees: (text) =>
      page.locator("body").getByText(text).filter({ visible: true }).first().waitFor(),
  });
}

/** The pages of the navigation. */
export const PAGES = [
  "overview",
  "topics",
  "records",
  "schemas",
  "groups",
  "queues",
  "clients",
  "transactions",
  "latency",
  "brokers",
  "access",
];

/** Opens a route, and waits until its data has loaded. */
export async function visit(page, url, route) {
  await page.goto(`${url}/#/${route}`);
  await page.evaluate(
    () => new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve, 50))),
  );
  await page.waitForFunction(
    () => document.querySelector("main .card") && !document.querySelector(".loading"),
  );
}
