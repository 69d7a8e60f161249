// Records that exist only in the object store. The broker's first fetch of them has to wait.

import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { WORK, eventually, openPage, startDev } from "../harness.mjs";

test("listing, counting and exporting include tiered records", async () => {
  mkdirSync(join(WORK, "bucket"));
  const dev = await startDev("", "--object-storage", `file://${WORK}/bucket`);
  const configs = {
    "remote.storage.enable": "true",
    "segment.bytes": "1048576",
    "local.retention.bytes": "1048576",
  };
  // One topic for each read, so that none finds the records in the cache.
  const topics = ["listed", "counted", "exported"];
  for (const name of topics) {
    await dev.api("POST", "/topics", { name, partitions: 1, configs });
    await dev.cli(["produce", name], `${"x".repeat(1000)}\n`.repeat(6000));
  }
  for (const name of topics) {
    await eventually(async () => {
      const { tiers } = JSON.parse(await dev.cli(["topic", "describe", name, "--json"]));
      assert.ok(tiers[0].local_start_offset > 0);
    });
  }
  const { records } = await dev.api("GET", "/topics/listed/records?from=start");
  assert.equal(records[0]?.offset, "0");

  let [count, lines] = [0, 0];
  for (let cursor = ""; cursor !== null;) {
    const part = await dev.api("GET", `/topics/counted/count?cursor=${cursor}`);
    [count, cursor] = [count + part.count, part.cursor];
  }
  for (let cursor = ""; cursor !== undefined;) {
    const { text, headers } = await dev.http(
      "GET",
      `/api/v1/topics/exported/export?cursor=${cursor}`,
    );
    [lines, cursor] = [lines + text.split("\n").length - 1, headers["corelog-cursor"]];
  }
  assert.deepEqual([count, lines], [6000, 6000]);

  const page = await openPage(`${dev.url}/#/topics/listed?tab=partitions`);
  await page.sees("Remote size");
  await page.sees("Waiting for upload");
  assert.deepEqual(page.errors, []);
});

test("a topic shows its Iceberg table and how to query it", async () => {
  mkdirSync(join(WORK, "lake"));
  const dev = await startDev("", "--object-storage", `file://${WORK}/lake`);
  await dev.api("POST", "/topics", { name: "shop.orders", configs: { "iceberg.enable": "true" } });
  await dev.cli(["produce", "shop.orders"], "one\ntwo\n");
  await eventually(async () => {
    const { tables } = await dev.api("GET", "/topics/shop.orders/tables");
    assert.equal(tables[0].bad_records, 2);
  });
  const page = await openPage(`${dev.url}/#/topics/shop.orders?tab=iceberg`);
  await page.sees("Bad records");
  await page.sees('lake.kafka."shop_orders"');
  assert.deepEqual(page.errors, []);
});
