// Who may use which route, and the defenses against other web sites.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT, basic, eventually, kill, startBroker, startDev, startSecured } from "./harness.mjs";

const dev = await startSecured();
const asAdmin = (method, path, body) => dev.api(method, path, body, basic("admin"));
const acl = (user, operation, resource, name) => ({
  permission: "allow",
  principal: `User:${user}`,
  host: "*",
  operation,
  resource,
  pattern: "literal",
  name,
});
const SCHEMA = { schema: '"string"' };

// `outsider` has no ACL, `reader` may read one topic, and `observer` may describe the cluster.
for (const user of ["outsider", "reader", "observer", "spare"])
  await asAdmin("PUT", `/users/${user}`, { password: `${user}-password` });
await asAdmin("POST", "/acls", acl("reader", "read", "topic", "secret"));
await asAdmin("POST", "/acls", acl("observer", "describe", "cluster", "kafka-cluster"));
for (const name of ["secret", "spare"]) await asAdmin("POST", "/topics", { name, partitions: 1 });
// A dead letter that is its own original, so that only the permission to write decides a redrive.
const DEAD_LETTER_HEADERS = [
  { key: "__dlq.errors.topic", value: "secret" },
  { key: "__dlq.errors.partition", value: "0" },
  { key: "__dlq.errors.offset", value: "0" },
];
await asAdmin("POST", "/topics/secret/records", {
  records: [{ value: "classified", headers: DEAD_LETTER_HEADERS }],
});
await asAdmin("POST", "/subjects/secret-value/versions", SCHEMA);

const RECORD = { records: [{ partition: 0, offset: 0 }] };
const NEW_ACL = acl("spare", "read", "topic", "spare");
/** The statuses of `outsider`, `reader`, `observer` and `admin`. */
const ALL = [200, 200, 200, 200];
const READERS = [403, 200, 403, 200];
const OBSERVERS = [403, 403, 200, 200];
const ADMINS = [403, 403, 403, 200];

/** Operation id, path, statuses and body. Lists that every user may call are filtered. */
const ROUTES = [
  ["get_session", "/session", ALL],
  ["list_clusters", "/clusters", ALL],
  ["upload_schema", "/formats", ALL, { schema: '"long"', schema_type: "AVRO" }],
  ["begin_sign_on", "/sign-on", [404, 404, 404, 404], {}],
  ["finish_sign_on", "/sign-on", [404, 404, 404, 404], { code: "", state: "" }],
  ["sign_in", "/session", ALL, { user: "spare", password: "spare-password" }],
  ["sign_out", "/session", ALL],
  ["get_overview", "/overview", OBSERVERS],
  ["get_history", "/history", OBSERVERS],
  ["list_topics", "/topics", ALL],
  ["create_topic", "/topics", ADMINS, { name: "created" }],
  ["get_topic", "/topics/secret", READERS],
  ["alter_topic", "/topics/secret", ADMINS, { configs: { "retention.ms": "86400000" } }],
  ["list_records", "/topics/secret/records", READERS],
  ["count_records", "/topics/secret/count", READERS],
  ["export_records", "/topics/secret/export", READERS],
  ["get_record", "/topics/secret/records/0/0", READERS],
  ["download_record", "/topics/secret/records/0/0/value", READERS],
  ["produce_records", "/topics/secret/records", ADMINS, { records: [{ value: "v" }] }],
  ["copy_records", "/topics/secret/copy", ADMINS, { ...RECORD, to: "secret" }],
  ["redrive_records", "/topics/secret/redrive", ADMINS, { ...RECORD, to: "secret" }],
  [
    "delete_records",
    "/topics/secret/delete-records",
    ADMINS,
    { partitions: [{ partition: 0, before: 0 }] },
  ],
  ["delete_topic", "/topics/spare", ADMINS],
  ["list_deleted_topics", "/deleted-topics", OBSERVERS],
  ["restore_topic", "/deleted-topics/spare/restore", ADMINS, {}],
  ["list_groups", "/groups", ALL],
  ["get_group", "/groups/g", [403, 403, 403, 404]],
  ["alter_group", "/groups/g", ADMINS, { configs: { "share.auto.offset.reset": "earliest" } }],
  ["reset_group", "/groups/g/reset", [403, 403, 403, 404], { topic: "secret", to: "earliest" }],
  ["delete_offsets", "/groups/g/offsets/secret", [403, 403, 403, 404]],
  ["delete_group", "/groups/g", [403, 403, 403, 404]],
  ["get_latency", "/latency", OBSERVERS],
  ["get_heatmap", "/latency/heatmap", OBSERVERS],
  ["list_incidents", "/latency/incidents", OBSERVERS],
  ["get_incident", "/latency/incidents/1-9-0", [403, 403, 404, 404]],
  ["download_trace", "/diagnostics/trace", OBSERVERS],
  ["download_bundle", "/diagnostics/bundle", OBSERVERS],
  ["list_clients", "/clients", OBSERVERS],
  ["list_connections", "/connections", OBSERVERS],
  ["list_subjects", "/subjects", ALL],
  ["get_subject", "/subjects/secret-value", ADMINS],
  ["get_version", "/subjects/secret-value/versions/1", ADMINS],
  ["register_version", "/subjects/secret-value/versions", ADMINS, SCHEMA],
  ["get_sample", "/subjects/secret-value/sample", ADMINS],
  ["set_compatibility", "/subjects/secret-value/compatibility", ADMINS, { level: "FULL" }],
  ["delete_subject", "/subjects/secret-value", ADMINS],
  ["list_brokers", "/brokers", OBSERVERS],
  ["list_reassignments", "/reassignments", OBSERVERS],
  ["get_balancer", "/balancer", OBSERVERS],
  ["list_links", "/links", OBSERVERS],
  ["list_tables", "/topics/secret/tables", OBSERVERS],
  ["plan_reassignment", "/reassignments/plan", OBSERVERS],
  [
    "start_reassignment",
    "/reassignments",
    ADMINS,
    { moves: [{ topic: "secret", partition: 0, to: [1] }] },
  ],
  ["cancel_reassignments", "/reassignments", ADMINS],
  ["elect_leaders", "/leader-elections", ADMINS, {}],
  ["list_transactions", "/transactions", ALL],
  ["abort_transaction", "/transactions/t/abort", [403, 403, 403, 404], {}],
  ["list_hanging", "/hanging-transactions?topic=secret", READERS],
  [
    "abort_hanging",
    "/hanging-transactions/abort",
    [403, 404, 403, 404],
    { topic: "secret", partition: 0, start_offset: 0 },
  ],
  ["list_users", "/users", OBSERVERS],
  ["set_user", "/users/created", ADMINS, { password: "p" }],
  ["delete_user", "/users/created", ADMINS],
  ["list_acls", "/acls", OBSERVERS],
  ["create_acl", "/acls", ADMINS, NEW_ACL],
  ["delete_acl", `/acls?${new URLSearchParams(NEW_ACL)}`, ADMINS],
  [
    "explain_acl",
    "/acls/explain?principal=User:reader&operation=read&resource=topic&name=spare",
    OBSERVERS,
  ],
  ["list_quotas", "/quotas", ADMINS],
  ["set_quota", "/quotas", ADMINS, { user: "spare", values: { producer_byte_rate: 1e9 } }],
];

const { paths } = JSON.parse((await dev.http("GET", "/api/v1/openapi.json")).text);
const METHODS = new Map(
  Object.values(paths).flatMap((item) =>
    Object.entries(item).map(([method, it]) => [it.operationId, method.toUpperCase()]),
  ),
);

test("every route has a row", () => {
  assert.deepEqual(ROUTES.map(([id]) => id).sort(), [...METHODS.keys()].sort());
});

test("every route, for every kind of user", async () => {
  const differences = [];
  for (const [id, path, expected, body] of ROUTES) {
    const send = (headers) => dev.http(METHODS.get(id), `/api/v1${path}`, { body, headers });
    if (!["sign_in", "begin_sign_on", "finish_sign_on", "list_clusters"].includes(id))
      assert.equal((await send({})).status, 401, id);
    for (const [at, user] of ["outsider", "reader", "observer", "admin"].entries()) {
      const { status, text } = await send(basic(user));
      if (status !== expected[at])
        differences.push(`${id} as ${user}: ${status} ${text.slice(0, 200)}`);
      // ACLs name their resources, and an error can repeat the name in the request.
      if (["outsider", "observer"].includes(user) && status === 200 && id !== "list_acls")
        assert.doesNotMatch(text, /secret|classified/, `${id} as ${user}`);
    }
  }
  assert.deepEqual(differences, []);
  assert.match(dev.child.log, /console read records.*User:reader.*export.*secret/);
});

test("a session has a strict cookie, and ends at sign-out and with the password", async () => {
  const signIn = (password) =>
    dev.http("POST", "/api/v1/session", { body: { user: "spare", password } });
  const status = async (cookie) =>
    (await dev.http("GET", "/api/v1/topics", { headers: { cookie } })).status;
  assert.equal((await signIn("wrong")).status, 401);
  const [first] = (await signIn("spare-password")).headers["set-cookie"];
  assert.match(first, /^corelog_\w+_1=[0-9a-f]{64}; Max-Age=43200; HttpOnly; SameSite=Strict$/);
  const cookie = first.split(";")[0];
  assert.deepEqual([await status(cookie), await status(`${cookie}0`)], [200, 401]);
  await dev.api("DELETE", "/session", undefined, { cookie });
  assert.equal(await status(cookie), 401);

  const second = (await signIn("spare-password")).headers["set-cookie"][0].split(";")[0];
  const sasl = dev.ready.match(/listener SASL ([^,\s]+)/)[1];
  await dev.run(
    [
      "user",
      "add",
      "spare",
      "--replace",
      "--password-file",
      "-",
      "-b",
      sasl,
      "--user",
      "admin",
      "--user-password-file",
      "admin.password",
    ],
    "changed",
  );
  await eventually(async () => assert.equal(await status(second), 401));
});

test("a read-only console rejects every change, and other sites get nothing", async () => {
  const open = await startDev(
    '[console]\nhosts = ["console.example.com"]\n',
    "--console-read-only",
  );
  for (const [id, path, , body] of ROUTES.filter(
    ([id]) => METHODS.get(id) !== "GET" && !/sign_|^upload_schema/.test(id),
  )) {
    const { status, text } = await open.http(METHODS.get(id), `/api/v1${path}`, { body });
    assert.deepEqual([status, /read-only/.test(text)], [403, true], id);
  }
  for (const [host, status] of [
    ["rebound.example.com", 403],
    ["localhost.example.com:80", 403],
    ["localhost:1", 200],
    ["[::1]:1", 200],
    ["console.example.com", 200],
  ]) {
    for (const path of ["/", "/api/v1/topics"])
      assert.equal((await open.http("GET", path, { headers: { host } })).status, status, host);
  }
  const crossSite = { headers: { "sec-fetch-site": "cross-site" } };
  assert.equal((await open.http("GET", "/", crossSite)).status, 200);
  assert.equal((await open.http("GET", "/api/v1/topics", crossSite)).status, 403);
  const { headers } = await open.http("GET", "/api/v1/topics");
  assert.match(
    headers["content-security-policy"],
    /default-src 'self'.*require-trusted-types-for 'script'/,
  );
  assert.deepEqual(
    [
      headers["x-content-type-options"],
      headers["cache-control"],
      headers["access-control-allow-origin"],
    ],
    ["nosniff", "no-store", undefined],
  );
  await kill(open.child);

  const remove = (headers) =>
    dev.http("DELETE", "/api/v1/topics/created", { headers: { ...basic("admin"), ...headers } });
  for (const origin of ["http://other.example.com", "http://127.0.0.1:1", "null"])
    assert.equal((await remove({ origin })).status, 403, origin);
  assert.equal(
    (
      await dev.http("POST", "/api/v1/topics", {
        body: { name: "form" },
        headers: { ...basic("admin"), "content-type": "text/plain" },
      })
    ).status,
    415,
  );
  assert.equal((await remove({ origin: dev.url })).status, 200);
});

test("the console is exposed only on request", async () => {
  await assert.rejects(startBroker(["dev", "--console", "0.0.0.0:0"]), /--console-allow-anonymous/);
  const image = readFileSync(join(ROOT, "deploy/image/broker.toml"), "utf8");
  const shipped = await startBroker(["dev"], image);
  assert.equal(shipped.url, undefined, shipped.ready);
  await kill(shipped.child);

  // Another process can have the port already.
  const squatter = createServer().listen(8080, "127.0.0.1").unref();
  await once(squatter, "listening").catch(() => {});
  const plain = await startBroker(["dev"]);
  squatter.close();
  assert.match(plain.ready, /^ready: kafka .*, console http:\/\/127\.0\.0\.1:\d+$/);
  if (!plain.url.endsWith(":8080"))
    await eventually(() => assert.match(plain.child.log, /the console uses a free port/));
  assert.match((await plain.http("GET", "/")).text, /<title>Corelog/);
});
