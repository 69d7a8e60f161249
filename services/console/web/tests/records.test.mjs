// Reading and writing records through the API.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { TYPES_FILE, generateTypes } from "../api-types.mjs";
import { eventually, kill, startDev } from "./harness.mjs";

const dev = await startDev('[defaults]\n"log.cleaner.backoff.ms" = 50\n');
const create = (name, partitions = 1, configs = {}) =>
  dev.api("POST", "/topics", { name, partitions, configs });
const produce = (topic, records, more) =>
  dev.api("POST", `/topics/${topic}/records`, { records, ...more });
const read = (topic, params = {}) =>
  dev.api("GET", `/topics/${topic}/records?${new URLSearchParams(params)}`);
const values = (page) => page.records.map((it) => it.value?.text ?? it.marker);
const numbers = (count) => Array.from({ length: count }, (_, it) => it);
const lines = (prefix, count) =>
  numbers(count)
    .map((it) => `${prefix}${it}\n`)
    .join("");

async function readAll(topic, params) {
  const found = [];
  for (let cursor = ""; cursor !== null;) {
    const page = await read(topic, { ...params, cursor });
    found.push(...values(page));
    cursor = page.cursor;
  }
  return found;
}

test("the types of the front end match the API", async () => {
  assert.equal(readFileSync(TYPES_FILE, "utf8"), await generateTypes(dev.url), "run api-types.mjs");
});

test("a count decodes the records of many schema versions", async () => {
  await create("versions");
  for (const version of numbers(20)) {
    const added = numbers(version).map((it) => ({ name: `f${it}`, type: "null", default: null }));
    const schema = JSON.stringify({
      type: "record",
      name: "V",
      fields: [{ name: "n", type: "int" }, ...added],
    });
    await dev.api("POST", "/subjects/versions-value/versions", { schema });
    await produce("versions", [{ value: '{"n":7}' }], { value_subject: "versions-value" });
  }
  let total = 0;
  for (let cursor = ""; cursor !== null;) {
    const page = await dev.api(
      "GET",
      `/topics/versions/count?${new URLSearchParams({ path: "$.n == 7", cursor })}`,
    );
    [total, cursor] = [total + page.count, page.cursor];
  }
  assert.equal(total, 20);
});

test("64-bit numbers survive view, search and export, also in Avro", async () => {
  const texts = ["9007199254740992", "9007199254740993", "9223372036854775807"].map(
    (id) => `{"id":${id}}`,
  );
  const schema = '{"type":"record","name":"R","fields":[{"name":"id","type":"long"}]}';
  await dev.api("POST", "/subjects/avro-value/versions", { schema });
  for (const [topic, more] of [
    ["json", {}],
    ["avro", { value_subject: "avro-value" }],
  ]) {
    await create(topic);
    await produce(
      topic,
      texts.map((value) => ({ value })),
      more,
    );
    assert.deepEqual(values(await read(topic, { from: "start" })), texts);
    assert.deepEqual(values(await read(topic, { path: "$.id = 9007199254740993" })), [texts[1]]);
    assert.deepEqual(values(await read(topic, { path: "$.id > 9223372036854775806" })), [texts[2]]);
    const { value } = await dev.api("GET", `/topics/${topic}/records/0/2`);
    assert.equal(value.text, '{\n  "id": 9223372036854775807\n}');
    assert.equal(value.format, topic === "avro" ? "AVRO" : "json");
  }
  assert.match(
    (await dev.http("GET", "/api/v1/topics/json/export")).text,
    /9007199254740993[^]*9223372036854775807/,
  );
});

test("export, import and copy keep every byte", async () => {
  const binary = { base64: Buffer.from([0, 255, 254, 10]).toString("base64") };
  const headers = [
    { key: "a", value: "1" },
    { key: "a", value: null },
    { key: "", value: "" },
    { key: "b", value: binary },
  ];
  const records = [
    { key: null, value: null, headers: [], timestamp: 0 },
    { key: "", value: "", headers, timestamp: 1_700_000_000_123 },
    { key: binary, value: binary, headers, timestamp: 5 },
    { key: "line\nbreak", value: "\u202e\u0000ü", headers: [], timestamp: 1_700_000_000_000 },
  ];
  await Promise.all(
    ["original", "imported", "copied"].map((name) => create(name, 1, { "retention.ms": "-1" })),
  );
  await produce("original", records);
  const exported = await dev.http("GET", "/api/v1/topics/original/export");
  assert.equal(exported.headers["content-type"], "application/octet-stream");
  await dev.api(
    "POST",
    "/topics/imported/records",
    `{"records":[${exported.text.trim().replaceAll("\n", ",")}]}`,
  );
  await dev.api("POST", "/topics/original/copy", {
    to: "copied",
    records: numbers(4).map((offset) => ({ partition: 0, offset })),
  });
  const consume = async (topic) => {
    const printed = await dev.cli(["consume", topic, "--exit", "--format", "json"]);
    return printed
      .trim()
      .split("\n")
      .map((it) => JSON.parse(it))
      .map(({ key, value, headers, timestamp }) => ({ key, value, headers, timestamp }));
  };
  assert.deepEqual(await consume("imported"), records);
  const untimed = (it) => ({ ...it, timestamp: 0 });
  assert.deepEqual((await consume("copied")).map(untimed), records.map(untimed));
  const shown = (await read("original", { from: "start" })).records.map(
    (it) => it.value && [it.value.format, it.value.text],
  );
  assert.deepEqual(shown.slice(0, 3), [null, ["text", ""], ["hex", "00fffe0a"]]);
  assert.deepEqual(
    [...(await dev.http("GET", "/api/v1/topics/original/records/0/2/value")).bytes],
    [0, 255, 254, 10],
  );
});

test("a record with too many headers is listed, but neither exported nor copied", async () => {
  await create("headers");
  await produce("headers", [{ value: "v", headers: Array(10_001).fill({ key: "" }) }]);
  assert.equal((await read("headers")).records[0].header_count, 10_001);
  assert.equal((await dev.http("GET", "/api/v1/topics/headers/export")).status, 413);
  const copy = { to: "headers", records: [{ partition: 0, offset: 0 }] };
  const { records } = await dev.api("POST", "/topics/headers/copy", copy);
  assert.match(records[0].error, /10000 headers/);
});

test("paging in both directions returns each record once, in time order", async () => {
  await create("paged", 3);
  const start = Date.now() - 10_000;
  await produce(
    "paged",
    numbers(230).map((it) => ({
      key: `k${it % 7}`,
      value: `${it}`,
      timestamp: start + it,
      headers: [{ key: "h", value: `${it % 2}` }],
    })),
  );
  const all = numbers(230).map(String);
  assert.deepEqual(await readAll("paged", { limit: 17 }), all.toReversed());
  assert.deepEqual(await readAll("paged", { from: "start", limit: 17 }), all);
  assert.deepEqual(await readAll("paged", { from: `time:${start + 200}` }), all.slice(200));
  assert.deepEqual(
    await readAll("paged", { key: "k3", header: "h=1", limit: 5 }),
    all.filter((it) => it % 14 === 3).reverse(),
  );
  assert.deepEqual(await readAll("paged", { regex: "^22[0-2]$", from: "start" }), [
    "220",
    "221",
    "222",
  ]);
  const { tail, java_partition, records } = await read("paged", { key: "k3" });
  assert.equal(java_partition, records[0].partition);
  await produce(
    "paged",
    numbers(30).map((it) => ({ value: `new-${it}`, partition: 1 })),
  );
  const live = await read("paged", { after: tail, limit: 10 });
  assert.deepEqual(
    [values(live)[0], live.records.length, live.remaining_offsets],
    ["new-29", 10, "20"],
  );
  assert.deepEqual(values(await read("paged", { after: live.tail })), []);
  assert.deepEqual((await dev.api("GET", "/groups")).groups, [], "reading created a group");
});

test("the newest 50 of an empty topic, and of one with markers and transactions", async () => {
  await create("tx");
  const empty = await read("tx");
  assert.deepEqual([empty.records, empty.cursor], [[], null]);
  await dev.cli(["produce", "tx", "--transactional-id", "done"], lines("c", 60));
  const newest = numbers(60)
    .map((it) => `c${it}`)
    .reverse()
    .slice(0, 50);
  // A commit is acknowledged before its marker is written, and the records are hidden until then.
  await eventually(async () => assert.deepEqual(values(await read("tx")), newest));

  const producer = dev.spawn(["produce", "tx", "--transactional-id", "open"]);
  producer.stdin.write(lines("a", 300));
  await eventually(async () => assert.equal((await read("tx")).hidden_offsets, "300"));
  assert.deepEqual(values(await read("tx")), newest);
  assert.equal((await read("tx", { isolation: "all" })).records[0].transaction, "open");
  const { transactions } = await dev.api("GET", "/transactions");
  assert.deepEqual(
    transactions.map((it) => [it.id, it.partitions]),
    [["open", ["tx:0"]]],
  );

  await kill(producer);
  await dev.api("POST", "/transactions/open/abort", {});
  await eventually(async () => assert.equal((await read("tx")).hidden_offsets, "0"));
  assert.deepEqual(values(await read("tx")), newest);
  const all = (await read("tx", { isolation: "all", limit: 500 })).records.map(
    (it) => it.marker ?? it.transaction,
  );
  assert.deepEqual(all, [
    "abort",
    ...Array(300).fill("aborted"),
    "commit",
    ...Array(60).fill("committed"),
  ]);
  assert.equal((await dev.api("GET", "/topics/tx/count")).count, 60);

  // Kafka's lag counts the last marker.
  await dev.cli(["group", "reset", "reader", "--topic", "tx", "--to", "361", "--create"]);
  const { group } = await dev.api("GET", "/groups/reader");
  assert.deepEqual([group.lag, group.is_caught_up], ["1", true]);
  await dev.api("DELETE", "/groups/reader");
});

test("the newest 50 of a compacted topic", async () => {
  await create("compacted", 1, {
    "cleanup.policy": "compact",
    "segment.bytes": "1048576",
    "min.cleanable.dirty.ratio": "0.01",
  });
  await produce(
    "compacted",
    numbers(40).map((it) => ({ key: `once-${it}`, value: "v" })),
  );
  await produce(
    "compacted",
    numbers(2000).map(() => ({ key: "repeated", value: "v" })),
  );
  await eventually(async () => {
    await produce("compacted", [{ key: "repeated", value: "x".repeat(600_000) }]);
    assert.ok((await dev.api("GET", "/topics/compacted/count")).count < 50);
  });
  await eventually(async () => {
    const page = await read("compacted");
    const expected = (await dev.cli(["consume", "compacted", "--exit", "--format", "%o\\n"]))
      .trim()
      .split("\n");
    assert.deepEqual(
      [page.records.map((it) => it.offset), page.cursor],
      [expected.reverse(), null],
    );
    assert.equal(page.records[0].value.text.length, 1024);
  });
});

test("a cursor's unknown partition is skipped with a warning", async () => {
  const { records, warnings } = await dev.api("GET", "/topics/json/records?cursor=63.0.1_");
  assert.deepEqual(records, []);
  assert.deepEqual(warnings, ["Partition 99 was skipped: the topic has no partition 99"]);
});

test("a bad request gets a JSON error that says what to change", async () => {
  for (const [method, path, body, status, message] of [
    ["GET", "/topics/missing/records", undefined, 404, /does not exist/],
    ["GET", "/topics/json/records?from=yesterday", undefined, 400, /from must be/],
    ["GET", "/topics/json/records?regex=(", undefined, 400, /invalid regex/],
    ["GET", "/topics/json/records?cursor=zz", undefined, 400, /cursor/],
    ["GET", "/topics?sort=color", undefined, 400, /sort must be one of/],
    ["POST", "/topics/json/records", { records: [{ value: { id: 1 } }] }, 400, /as a string/],
    ["POST", "/topics/missing/records", { records: [{ value: "v" }] }, 404, /does not exist/],
    ["POST", "/topics", { name: "json" }, 409, /exists/],
    ["PUT", "/topics", {}, 405, /GET, POST/],
  ]) {
    const response = await dev.http(method, `/api/v1${path}`, { body });
    assert.equal(response.status, status, `${path}: ${response.text}`);
    assert.match(JSON.parse(response.text).message, message);
  }
  await dev.api("DELETE", "/topics/json");
  const { topics } = await dev.api("GET", "/topics");
  assert.ok(!topics.some((it) => ["json", "missing"].includes(it.name)));
  await dev.api("POST", "/deleted-topics/json/restore", {});
  await eventually(async () => assert.equal((await read("json")).records.length, 3));
});
