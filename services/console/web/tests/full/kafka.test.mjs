// `corelog console` for two clusters, of which one is Apache Kafka with SASL/PLAIN.

import assert from "node:assert/strict";
import { once } from "node:events";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import {
  BINARY,
  PAGES,
  TARGET,
  eventually,
  freePort,
  openPage,
  run,
  start,
  startDev,
  visit,
  writeFile,
} from "../harness.mjs";

async function startKafka() {
  const [address, controller] = [`127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`];
  const module = "org.apache.kafka.common.security.plain.PlainLoginModule"; // terminology: allow
  const file = writeFile(
    "kafka.properties",
    `process.roles=broker,controller
    node.id=1
    controller.quorum.voters=1@${controller}
    controller.listener.names=CONTROLLER
    listeners=CLIENTS://${address},CONTROLLER://${controller}
    listener.security.protocol.map=CLIENTS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
    inter.broker.listener.name=CLIENTS
    sasl.enabled.mechanisms=PLAIN
    sasl.mechanism.inter.broker.protocol=PLAIN
    listener.name.clients.plain.sasl.jaas.config=${module} required username="admin" password="secret" user_admin="secret";
    connections.max.reauth.ms=4000
    log.retention.hours=1
    log.dirs=kafka
    offsets.topic.num.partitions=2
    offsets.topic.replication.factor=1`,
  );
  const jvm = ["-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", join(TARGET, "tools/java/kafka/*")];
  await run("java", [
    ...jvm,
    "kafka.tools.StorageTool",
    "format",
    "-t",
    "Y29yZWxvZy1yZWZlcmVuYw",
    "-c",
    file,
  ]);
  start("java", [...jvm, "kafka.Kafka", file]).stdout.resume();
  return address;
}

test("the main path works with Apache Kafka, beside a Corelog cluster", async () => {
  const [kafka, dev] = await Promise.all([startKafka(), startDev()]);
  const cli = (line, input) => run(BINARY, line.split(" "), input);
  writeFile("password", "secret");
  await cli(
    `profile create kafka -b ${kafka} --mechanism plain --user admin --user-password-file password`,
  );
  await cli(`profile create dev -b ${dev.kafka}`);
  await cli("profile use kafka");
  await eventually(() => cli("cluster health"));
  const [ready] = await once(
    createInterface(start(BINARY, ["console", "dev", "kafka", "--listen", "127.0.0.1:0"]).stdout),
    "line",
  );
  const root = ready.split(" ").at(-1);
  const [page, url] = [await openPage(root), `${root}/clusters/kafka`];
  await page.field("Cluster").selectOption("kafka");
  await page.field("User").fill("admin");
  await page.field("Password").fill("wrong");
  await page.button("Sign in").click();
  await page.sees("not valid");
  await page.field("Password").fill("secret");
  await page.button("Sign in").click();
  await page.sees("The cluster is healthy");

  await page.button("Create topic").click();
  await page.field("Name").fill("orders");
  await page.sees("--profile kafka");
  await page.button("Create").click();
  await page.sees("No records yet");
  await page.button("Produce").click();
  await page.field("Value").fill("first order");
  await page.button("Produce").click();
  await page.sees("Produced to partition 0 at offset 0");
  await cli("consume orders --group billing --exit");
  await cli("produce orders", "late\n".repeat(5));
  await page.field("Search records").fill("first");
  await page.keyboard.press("Enter");
  await page.sees("1 found in 6 records");

  assert.equal(JSON.parse(await cli("group list --json")).lag, 5);
  await page.link("Groups").click();
  await page.getByRole("cell", { name: "5", exact: true }).waitFor();
  await page.link("billing").click();
  await page.sees("The group has no members");
  await page.button("Reset offsets").click();
  await page.field("Topic").selectOption("*");
  await page.sees("orders:0");
  await page.button("Reset").click();
  await eventually(async () => assert.equal(JSON.parse(await cli("group list --json")).lag, 6));

  // Kafka does not list `log.retention.hours` among the synonyms of `retention.ms`.
  await cli("topic create old -p 1 --set retention.ms=-1");
  const record = { value: "1", timestamp: Date.now() - 7_200_000 };
  await cli("produce old --format json", JSON.stringify(record));
  const reset = `${BINARY} topic alter old --reset retention.ms; true`;
  assert.match(await run("script", ["-qec", reset, "/dev/null"], "n\n"), /will delete 1 of the 1 /);

  page.errors.length = 0;
  for (const route of [
    ...PAGES,
    "brokers/1",
    "topics/orders?tab=partitions",
    "topics/orders?tab=settings",
    "groups/billing",
  ]) {
    await visit(page, url, route);
    const text = await page.locator("main").innerText();
    assert.doesNotMatch(text, /could not|not responding|is missing/i, route);
    assert.equal(text.includes("This page needs Corelog"), ["clients", "latency"].includes(route));
    await page.screenshot({
      path: join(TARGET, "console-screenshots", `kafka-${route.replace(/\W+/g, "-")}.png`),
    });
  }
  await page.button("Delete offsets").click();
  await page.field("Type orders to confirm").fill("orders");
  await page.button("Delete").click();
  await page.sees("The group has no offsets");
  assert.deepEqual(page.errors, []);
  await page.field("Cluster").selectOption("dev");
  await page.sees("This cluster has no topics yet");
});
