// The main path in Chromium, with real clicks and without an error in the browser's log.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";
import {
  PAGES,
  eventually,
  kill,
  openPage,
  startCluster,
  startDev,
  visit,
  writeFile,
} from "./harness.mjs";

const dev = await startDev();
const page = await openPage(dev.url);
const stat = (name) => page.locator(".stats > div", { hasText: name }).locator("dd").innerText();

test("create a topic, produce, find the record, edit it and export it", async () => {
  await page.sees("Send your first record");
  await page.button("Create topic").click();
  await page.field("Name").fill("orders");
  await page.sees("corelog topic create orders");
  await page.button("Create").click();
  await page.sees("No records yet");
  await page.button("Produce").click();
  await page.field("Key").fill("customer-7");
  await page.field("Value").fill('{"id":9007199254740993,"state":"new"}');
  await page.button("Produce").click();
  await page.sees("Produced to partition");
  await dev.cli(["produce", "orders", "--key-separator", ":"], "other:value\n".repeat(200));

  await page.field("Search by").selectOption("key");
  await page.field("Search records").fill("customer-7");
  await page.keyboard.press("Enter");
  await page.sees("1 found in 201 records");
  await page.reload();
  await page.getByRole("cell", { name: "customer-7" }).click();
  await page.sees('"id": 9007199254740993');
  await page.button("Edit and produce").click();
  await page
    .field("Value")
    .fill((await page.field("Value").inputValue()).replace('"new"', "9223372036854775807"));
  await page.button("Produce").click();
  await page.sees("2 found in 202 records");
  await page.button("Close").click();

  await page.button("Export").click();
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    page.button("Export").click(),
  ]);
  const values = readFileSync(await download.path(), "utf8")
    .trim()
    .split("\n")
    .map((it) => JSON.parse(it).value);
  assert.deepEqual(values, [
    '{"id":9007199254740993,"state":"new"}',
    '{"id":9007199254740993,"state":9223372036854775807}',
  ]);
  await page.button("Import").click();
  await page.field("File").setInputFiles(await download.path());
  await page.button("Import").click();
  await page.sees("4 found in 204 records");
  assert.deepEqual(page.errors, []);
});

test("watch a stopped group fall behind, reset it, and watch it drain", async () => {
  await dev.cli(["consume", "orders", "--group", "billing", "--exit"]);
  await dev.cli(["produce", "orders"], "late\n".repeat(5));
  await page.keyboard.press("Control+k");
  await page.keyboard.type("billing");
  await page.getByRole("option", { name: "billing" }).waitFor();
  await page.keyboard.press("Enter");
  await page.sees("The group has no members");
  const behind = async () => {
    const [, minutes, seconds] = (await stat("Time behind")).match(
      /^(?:(\d+) min ?)?(?:(\d+) s)?$/,
    );
    return 60 * (minutes ?? 0) + Number(seconds ?? 0);
  };
  const first = await eventually(behind);
  await eventually(async () => assert.ok((await behind()) > first));
  await eventually(async () => assert.equal(await stat("Lag"), "5"));

  await page.button("Reset offsets").click();
  await page.sees(/reads \d+ again/);
  await page.button("Reset").click();
  await eventually(async () => assert.equal(await stat("Lag"), "209"));
  await dev.cli(["consume", "orders", "--group", "billing", "--exit"]);
  await eventually(async () => assert.equal(await stat("Time behind"), "caught up"));
  assert.deepEqual(page.errors, []);
});

test("redrive a dead letter", async () => {
  await dev.api("POST", "/topics", { name: "jobs", partitions: 1 });
  await dev.api("POST", "/topics", {
    name: "dlq.jobs",
    configs: { "errors.deadletterqueue.group.enable": "true" },
  });
  const configs = {
    "share.auto.offset.reset": "earliest",
    "errors.deadletterqueue.topic.name": "dlq.jobs",
    "errors.deadletterqueue.copy.record.enable": "true",
  };
  await dev.api("PATCH", "/groups/workers", { configs });
  await dev.cli(["produce", "jobs", "--header", "attempt=first"], "resize image 7\n");
  await dev.cli(["consume", "jobs", "--share", "workers", "--count", "1", "--reject"]);
  await page.link("Queues").click();
  await page.link("workers").click();
  await page.sees("Offset rejected by client");
  await page.field("Select all").check();
  await page.button("Redrive").click();
  await page.sees("jobs, partition 0");
  await page.button("Redrive").click();
  await page.sees("Wrote 1 of 1 record");
  await page.sees("redriven from this browser");
  const again = JSON.parse(
    await dev.cli(["consume", "jobs", "--share", "workers", "--count", "1", "--format", "json"]),
  );
  assert.deepEqual(
    [again.offset, again.value, again.headers],
    [1, "resize image 7", [{ key: "attempt", value: "first" }]],
  );
  assert.deepEqual(page.errors, []);
});

test("a forged dead letter is not redriven", async () => {
  const fields = { topic: "jobs", partition: "0", offset: "0" };
  const headers = Object.entries(fields).map(([key, value]) => ({
    key: `__dlq.errors.${key}`,
    value,
  }));
  const written = await dev.api("POST", "/topics/dlq.jobs/records", {
    records: [{ value: "forged", headers }],
  });
  const { partition, offset } = written.records[0];
  const { records } = await dev.api("POST", "/topics/dlq.jobs/redrive", {
    records: [{ partition, offset }],
    dry_run: true,
  });
  assert.match(records[0].error, /offset 0 of jobs:0, differs from it/);
});

test("markup in names, client ids, headers and values stays text", async () => {
  const markup = "<b id=injected>x</b>";
  const name = encodeURIComponent(markup);
  await dev.api("POST", "/topics/jobs/records", {
    records: [{ key: markup, value: `${markup}\u202e`, headers: [{ key: markup, value: markup }] }],
  });
  await dev.api("PUT", `/users/${name}`, { password: "password" });
  await dev.api("POST", `/subjects/${name}/versions`, {
    schema: JSON.stringify({ type: "enum", name: "E", doc: markup, symbols: ["A"] }),
  });
  const consumer = dev.start("kcat", [
    "-b",
    dev.kafka,
    "-X",
    `client.id=${markup}`,
    "-G",
    markup,
    "jobs",
  ]);
  await eventually(async () =>
    assert.equal((await dev.api("GET", `/groups/${name}`)).group.members, 1),
  );
  for (const route of [
    "topics/jobs",
    "topics/jobs?record=0/2",
    "groups",
    `groups/${name}?tab=members`,
    "clients",
    `clients/${name}`,
    "schemas",
    `schemas/${name}`,
    "access",
  ]) {
    await visit(page, dev.url, route);
    await page.sees(route.includes("record") ? `${markup}‹U+202E›` : markup);
    assert.equal(await page.locator("#injected").count(), 0, route);
  }
  await kill(consumer);
  assert.deepEqual(page.errors, []);
});

test("formats are chosen, remembered and searched, and a schema is the default", async () => {
  await dev.api("POST", "/topics", { name: "counts", partitions: 1 });
  await dev.api("POST", "/topics/counts/records", {
    records: [{ key: { base64: "AAAAAAAAACo=" }, value: { base64: "CAc=" } }],
  });
  const price = { type: "bytes", logicalType: "decimal", precision: 8, scale: 2 };
  await dev.api("POST", "/subjects/counts-value/versions", {
    schema: JSON.stringify({ type: "record", name: "R", fields: [{ name: "price", type: price }] }),
  });
  await visit(page, dev.url, "topics/counts");
  await page.sees("00 00 00 00 00 00 00 2a");
  await page.button("Produce").click();
  await page.button("Insert a sample record").click();
  await eventually(async () => assert.match(await page.field("Value").inputValue(), /"price": 0/));
  await page.field("Value").fill('{"price": "123.45"}');
  await page.button("Produce").click();
  await page.sees('{"price":123.45}');
  await page.sees("no schema");

  await page.button("Formats").click();
  await page.field("Key format").selectOption("int64");
  await page.field("Value format").selectOption("file");
  await page
    .field("Value schema file")
    .setInputFiles(writeFile("count.proto", 'syntax = "proto3"; message Count { int32 n = 1; }'));
  await page.button("Apply").click();
  await page.sees('{"n":7}');
  await page.reload();
  await visit(page, dev.url, "topics/counts?by=key&find=42");
  await page.sees("1 found in 2 records");
  await visit(page, dev.url, "topics/counts?by=path&find=$.n");
  await page.button("Count").click();
  await page.getByRole("dialog").getByText("Matches may be missing").waitFor();
  await page.button("Close").click();

  await visit(page, dev.url, "topics/counts?tab=settings&q=retention.ms");
  await page.button("Edit").click();
  await page.field("Value").fill("7");
  await page.sees("Retention will delete 2 of the 2 offsets of counts, which are older than 7 ms");
  assert.ok(await page.button("Save").isDisabled());
  await page.field("Value").fill("3d");
  await page.button("Save").click();
  await page.sees("259200000");
  await visit(page, dev.url, "schemas/counts-value");
  await page.button("Set compatibility").click();
  await page.field("Level").selectOption("FULL_TRANSITIVE");
  await page.button("Save").click();
  await page.sees("full transitive");
  await dev.api("DELETE", "/topics/counts");
  // The page uploads a schema file again when the server has dropped it.
  assert.deepEqual(
    page.errors.filter((it) => !it.includes("status of 410")),
    [],
  );
});

test("a page of another origin changes nothing", async () => {
  const site = createServer((_, response) => response.end("<!doctype html>"))
    .listen(0, "127.0.0.1")
    .unref();
  await once(site, "listening");
  const other = await openPage(`http://127.0.0.1:${site.address().port}`);
  await other.evaluate(async (url) => {
    const [body, headers] = ['{"name":"forged"}', { "Content-Type": "application/json" }];
    await Promise.allSettled([
      fetch(`${url}/topics`, { method: "POST", mode: "no-cors", body }),
      fetch(`${url}/topics`, { method: "POST", headers, body }),
      fetch(`${url}/topics/jobs`, { method: "DELETE" }),
    ]);
  }, `${dev.url}/api/v1`);
  await other.close();
  assert.deepEqual(
    (await dev.api("GET", "/topics")).topics.map((it) => it.name),
    ["dlq.jobs", "jobs", "orders"],
  );
  assert.match(dev.child.log, /console request rejected/);
  await page.close();
  await kill(dev.child);
});

test("a killed follower is two clicks from the overview, and every page still loads", async () => {
  const cluster = await startCluster();
  const [first, ...others] = cluster;
  await eventually(() =>
    first.api("POST", "/topics", { name: "replicated", partitions: 1, replication_factor: 3 }),
  );
  await first.api("POST", "/topics/replicated/records", { records: [{ value: "kept" }] });
  const [{ leader }] = (await first.api("GET", "/topics/replicated")).partitions;
  const follower = leader === 2 ? 3 : 2;
  const page = await openPage(first.url);
  await page.sees("3 of 3");
  await kill(others[follower - 2].child);
  await page.sees(new RegExp(`Broker ${follower} .*down`));
  await page.link("View brokers").click();
  await page.link(`Broker ${follower}`).click();
  await page.sees(new RegExp(`Broker ${follower} at .* is down`));
  for (const route of PAGES) {
    await visit(page, first.url, route);
    await eventually(async () =>
      assert.doesNotMatch(await page.locator("main").innerText(), /could not be loaded/, route),
    );
    await page.sees("1 broker is down");
  }
  // A request that was sent to the follower when it was killed fails, and the page repeats it.
  assert.deepEqual(
    page.errors.filter((it) => !it.includes("status of 503")),
    [],
  );
  await kill(cluster.coordinator);
  await visit(page, first.url, "overview");
  await page.sees("No broker reaches a controller");
});
