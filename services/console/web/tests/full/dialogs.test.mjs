// Makes each change of the pages through its dialog, and checks the effect through the API.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import {
  TARGET,
  basic,
  eventually,
  kill,
  openPage,
  startCluster,
  startDev,
  startSecured,
  visit,
} from "../harness.mjs";

/** Clicks `opener`, fills the dialog's fields, and clicks `verb`. */
async function change(page, opener, fields, verb) {
  await (typeof opener === "string" ? page.button(opener) : opener).click();
  const dialog = page.locator("dialog[open]").last();
  for (const [label, value] of Object.entries(fields)) {
    const field = dialog.getByLabel(label, { exact: true });
    const isSelect = await field.evaluate((it) => it.tagName === "SELECT");
    await (isSelect ? field.selectOption(value) : field.fill(value));
  }
  const button = dialog.getByRole("button", { name: verb, exact: true });
  await button.click({ trial: true });
  const name = (await dialog.locator("h2").innerText()).replace(/\W+/g, "-");
  await dialog.screenshot({ path: join(TARGET, "console-screenshots", `dialog-${name}.png`) });
  await button.click();
  await page.locator("dialog[open] form").waitFor({ state: "detached" });
}

const inRow = (page, text, name) =>
  page.locator("tr", { hasText: text }).first().getByRole("button", { name, exact: true });

test("topics, records, groups, transactions and schemas", async () => {
  const dev = await startDev();
  const get = (path) => dev.api("GET", path);
  for (const name of ["orders", "copies"]) await dev.api("POST", "/topics", { name });
  await dev.cli(["produce", "orders"], "one\ntwo\nthree\n");
  await dev.cli(["consume", "orders", "--group", "billing", "--exit"]);
  const page = await openPage(`${dev.url}/#/topics/orders`);

  await page.field("Select all").check();
  await change(page, "Copy to topic", { "Destination topic": "copies" }, "Copy");
  assert.equal(await dev.cli(["consume", "copies", "--exit"]), "one\ntwo\nthree\n");
  await page.button("Count").click();
  await page.sees("match the current search");
  await page.button("Close").click();
  await change(page, "Add partitions", { "New number of partitions": "5" }, "Add partitions");
  assert.equal((await get("/topics/orders")).topic.partitions, 5);

  await visit(page, dev.url, "topics/orders?tab=settings&q=retention.ms");
  await change(page, inRow(page, /^retention\.ms/, "Edit"), { Value: "3600000" }, "Save");
  assert.equal((await get("/topics/orders")).topic.retention_ms, "3600000");
  await change(page, "Delete records", { "Type orders to confirm": "orders" }, "Delete records");
  assert.equal((await get("/topics/orders/count")).count, 0);

  await dev.cli(["consume", "copies", "--group", "billing", "--exit"]);
  await visit(page, dev.url, "groups/billing?tab=settings");
  await change(page, inRow(page, "share.auto.offset.reset", "Edit"), { Value: "earliest" }, "Save");
  await change(
    page,
    "Delete offsets",
    { Topic: "copies", "Type copies to confirm": "copies" },
    "Delete",
  );
  assert.deepEqual((await get("/groups/billing")).group.topics, ["orders"]);
  await change(page, "Delete group", { "Type billing to confirm": "billing" }, "Delete");
  assert.equal((await get("/groups")).total, 0);

  await visit(page, dev.url, "topics/copies");
  await change(page, "Delete topic", { "Type copies to confirm": "copies" }, "Delete");
  await change(page, "Restore", { Name: "restored" }, "Restore");
  await eventually(async () => assert.equal((await get("/topics/restored/count")).count, 3));

  const producer = dev.spawn(["produce", "orders", "--transactional-id", "stuck"]);
  producer.stdin.write("open\n");
  await visit(page, dev.url, "transactions");
  await change(page, "Abort", {}, "Abort");
  await eventually(async () => assert.equal((await get("/transactions")).total, 0));
  await kill(producer);

  await visit(page, dev.url, "schemas");
  const schema = (more) => `syntax = "proto3";\nmessage Order { int64 id = 1; ${more}}`;
  const subject = { Subject: "orders-value", Type: "PROTOBUF", Schema: schema("") };
  await change(page, "Register schema", subject, "Register");
  const second = { Schema: schema("string state = 2; ") };
  await change(page, "Check or register a version", second, "Register");
  await visit(page, dev.url, "topics/orders");
  const record = { "Value format": "schema", Value: '{"id":9007199254740993,"state":"new"}' };
  await change(page, "Produce", record, "Produce");
  const [{ value }] = (await get("/topics/orders/records")).records;
  assert.deepEqual([value.format, /9007199254740993/.test(value.text)], ["PROTOBUF", true]);
  await visit(page, dev.url, "schemas/orders-value");
  await change(page, "Set compatibility", { Level: "FULL" }, "Save");
  assert.equal((await get("/subjects/orders-value")).compatibility, "FULL");
  const confirmation = { "Type orders-value to confirm": "orders-value" };
  await change(page, "Delete subject", confirmation, "Delete");
  assert.equal((await get("/subjects")).total, 0);
  // A poll can coincide with a deletion.
  assert.deepEqual(
    page.errors.filter((it) => !it.includes("status of 404")),
    [],
  );
  await page.close();
  await kill(dev.child);
});

test("users, ACLs and quotas", async () => {
  const dev = await startSecured();
  const get = (path) => dev.api("GET", path, undefined, basic("admin"));
  const page = await openPage(`${dev.url}/#/access`, { extraHTTPHeaders: basic("admin") });
  await change(page, "Add user", { Name: "bob", Password: "first" }, "Save");
  await change(page, inRow(page, "bob", "Change password"), { Password: "bob-password" }, "Save");
  await dev.api("GET", "/session", undefined, basic("bob"));
  await change(page, inRow(page, "bob", "Delete"), { "Type bob to confirm": "bob" }, "Delete");
  assert.equal((await get("/users")).total, 1);

  await visit(page, dev.url, "access?tab=acls");
  await change(page, "Add ACL", { User: "bob", Match: "prefixed", Name: "shop." }, "Add");
  assert.equal((await get("/acls")).acls[0].pattern, "prefixed");
  await change(page, "Remove", {}, "Remove");
  assert.equal((await get("/acls")).total, 0);
  await change(
    page,
    "Allow a producer or consumer",
    { User: "bob", Role: "consumer", Topic: "a", Group: "g" },
    "Add",
  );
  assert.deepEqual((await get("/acls")).acls.map((it) => `${it.operation} ${it.name}`).sort(), [
    "read /subjects/a-key",
    "read /subjects/a-value",
    "read a",
    "read g",
  ]);

  await visit(page, dev.url, "access?tab=quotas");
  const rate = "Produce (producer_byte_rate)";
  await change(page, "Add quota", { User: "bob", [rate]: "1000000" }, "Save");
  assert.equal((await get("/quotas")).quotas[0].values.producer_byte_rate, 1e6);
  await change(page, "Edit", { [rate]: "" }, "Save");
  assert.equal((await get("/quotas")).total, 0);
  assert.deepEqual(page.errors, []);
  await page.close();
  await kill(dev.child);
});

test("a reassignment and an election", async () => {
  const [first] = await startCluster();
  const topic = { name: "moved", partitions: 3, replication_factor: 2 };
  await eventually(async () => assert.equal((await first.api("GET", "/overview")).brokers_up, 3));
  await first.api("POST", "/topics", topic);
  await first.cli(["produce", "moved"], "record\n".repeat(100));
  const page = await openPage(`${first.url}/#/brokers`);
  await page.link("Broker 3").waitFor();
  await change(page, "Reassign partitions", { Goal: "3" }, "Start");
  await eventually(async () => {
    const { partitions } = await first.api("GET", "/topics/moved");
    assert.deepEqual(new Set(partitions.flatMap((it) => it.replicas)), new Set([1, 2]));
  });
  await change(page, "Elect preferred leaders", {}, "Elect");
  assert.deepEqual(page.errors, []);
});
