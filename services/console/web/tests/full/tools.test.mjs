// The API against outside tools: Kafka's group commands and schemathesis.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { TARGET, eventually, kill, run, start, startDev } from "../harness.mjs";

const JAVA = join(TARGET, "tools/java");
const CLASS_PATH = ["classes", "newest/*", "kafka/*"].map((it) => join(JAVA, it)).join(":");
const JVM = ["-XX:TieredStopAtLevel=1", "-cp", CLASS_PATH];

test("all four kinds of group have the lag that Kafka's tools print", async () => {
  // Kafka's tool prints a streams group's lag only until the killed member's session expires.
  const dev = await startDev(`[defaults]
"group.streams.max.session.timeout.ms" = 3600000
"group.streams.session.timeout.ms" = 3600000
`);
  for (const name of ["words", "counts"]) await dev.api("POST", "/topics", { name, partitions: 2 });
  const produce = (count) =>
    dev.api("POST", "/topics/words/records", {
      records: Array.from({ length: count }, (_, it) => ({
        value: `word-${it}`,
        partition: it % 2,
      })),
    });
  await produce(20);
  await run("kcat", [
    "-b",
    dev.kafka,
    "-X",
    "auto.offset.reset=earliest",
    "-G",
    "classic",
    "-e",
    "words",
  ]);
  await dev.cli(["consume", "words", "--group", "consumer", "--exit"]);
  await dev.cli(["consume", "words", "--share", "share", "--offset", "earliest", "--count", "20"]);
  const streams = start("java", [
    ...JVM,
    "WordCount",
    dev.kafka,
    "streams",
    "words",
    "counts",
    "state",
    "streams",
  ]);
  await eventually(async () =>
    assert.equal(
      (await dev.api("GET", "/groups/streams")).partitions.filter(
        (it) => it.committed > 0 && it.is_caught_up,
      ).length,
      4,
    ),
  );
  await kill(streams);
  await produce(7);

  for (const [group, command, ...flags] of [
    ["classic", "consumer.group.ConsumerGroupCommand"],
    ["consumer", "consumer.group.ConsumerGroupCommand"],
    ["share", "consumer.group.ShareGroupCommand"],
    ["streams", "streams.StreamsGroupCommand", "--offsets"],
  ]) {
    const printed = await run("java", [
      ...JVM,
      `org.apache.kafka.tools.${command}`,
      "--bootstrap-server",
      dev.kafka,
      "--describe",
      "--group",
      group,
      ...flags,
    ]);
    const table = printed.split("\n").map((line) => line.trim().split(/\s+/));
    const header = table.find((row) => row[0] === "GROUP");
    assert.ok(header, `no table for the group ${group}: ${printed}`);
    const lagColumn = header.findIndex((it) => it.endsWith("LAG"));
    const expected = table
      .filter((row) => row[0] === group)
      .map((row) => [row[1], row[2], row[lagColumn]].join())
      .sort();
    assert.ok(expected.includes("words,0,4") && expected.includes("words,1,3"), printed);
    const detail = await dev.api("GET", `/groups/${group}`);
    assert.equal(detail.group.type, group);
    assert.deepEqual(
      detail.partitions.map((it) => [it.topic, it.partition, it.lag].join()).sort(),
      expected,
    );
    await eventually(async () =>
      assert.equal((await dev.api("GET", `/groups?type=${group}`)).groups[0].lag, detail.group.lag),
    );
  }
  await kill(dev.child);
});

test("schemathesis finds no server error and no undocumented response", async () => {
  const dev = await startDev("[limits]\npartitions-max = 500\n");
  await dev.api("POST", "/topics", { name: "0", partitions: 2 });
  await dev.cli(["produce", "0"], '{"id":1}\n'.repeat(100));
  await dev.cli(["consume", "0", "--group", "0", "--exit"]);
  const checks =
    "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance";
  // Each diagnostic takes two seconds, and has no parameters.
  const flags = [
    "--checks",
    checks,
    "--max-examples",
    process.env.CONSOLE_EXAMPLES ?? "30",
    "--exclude-path-regex",
    "/diagnostics/",
    "--phases",
    "coverage,fuzzing",
    "--request-timeout",
    "60",
    "--no-color",
  ];
  await run(join(TARGET, "tools/schemathesis/bin/schemathesis"), [
    "run",
    `${dev.url}/api/v1/openapi.json`,
    ...flags,
  ]).catch((error) => assert.fail(error.stdout || error.message));
  await dev.api("GET", "/overview");
});
