// Opens every page, empty and busy, light and dark. axe-core must find nothing serious. The
// screenshots are in target/console-screenshots.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import axe from "axe-core";
import {
  PAGES,
  TARGET,
  basic,
  eventually,
  kill,
  openPage,
  startDev,
  startSecured,
  visit,
} from "../harness.mjs";

async function examine(page, name) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const problems = [];
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme });
    const { violations } = await page.evaluate(() => axe.run({ resultTypes: ["violations"] }));
    const serious = violations.filter((it) => ["serious", "critical"].includes(it.impact));
    problems.push(
      ...serious.map((it) => `${name}, ${colorScheme}: ${it.id} at ${it.nodes[0].html}`),
    );
    await page.screenshot({
      path: join(TARGET, "console-screenshots", `${name.replace(/\W+/g, "-")}-${colorScheme}.png`),
    });
  }
  await page.setViewportSize({ width: 1024, height: 768 });
  await eventually(async () =>
    assert.ok(
      await page.evaluate(() => document.documentElement.scrollWidth <= 1024),
      `${name} is too wide`,
    ),
  );
  await page.setViewportSize({ width: 1440, height: 900 });
  return problems;
}

async function examineAll(dev, prefix, routes) {
  const [page, problems] = [await openPage(dev.url), []];
  for (const route of routes) {
    await visit(page, dev.url, route);
    problems.push(...(await examine(page, `${prefix} ${route}`)));
  }
  await page.close();
  await kill(dev.child);
  assert.deepEqual([...problems, ...page.errors], []);
}

test("the pages of an empty cluster", async () => examineAll(await startDev(), "empty", PAGES));

test("the pages of the demo", async () => {
  const dev = await startDev("", "--demo");
  const incident = await eventually(async () => {
    assert.equal(
      (await dev.api("GET", "/topics/shop.orders/records")).records[0].value.format,
      "AVRO",
    );
    assert.ok((await dev.api("GET", "/topics/dlq.shop.emails/records")).records.length > 0);
    assert.ok((await dev.api("GET", "/groups/analytics")).group.lag > 0);
    return (await dev.api("GET", "/latency/incidents")).incidents[0].id;
  });
  const page = await openPage(`${dev.url}/#/latency`);
  const { x, y, width } = await page.locator("canvas").boundingBox();
  await page.mouse.move(x + 70, y + 100);
  await page.mouse.down();
  await page.mouse.move(x + width - 20, y + 100);
  await page.mouse.up();
  await page.sees(/Selected: \d/);
  await page.locator("tr.clickable a").first().click();
  await page.sees("The request's stages");
  assert.deepEqual(page.errors, []);
  await page.close();
  const details = [
    "topics/shop.orders",
    "topics/shop.orders?record=0/0",
    "topics/shop.orders?tab=partitions",
    "topics/shop.orders?tab=settings",
    "topics/shop.payments?all=true",
    "groups/analytics",
    "groups/billing?tab=rebalances",
    "queues/mailer",
    "clients/checkout",
    "schemas/shop.orders-value?compare=1",
    "brokers/1",
    `latency?incident=${incident}`,
    "access?tab=quotas",
  ];
  await examineAll(dev, "demo", [...PAGES, ...details]);
});

test("a user signs in, and sees which permissions are missing", async () => {
  const dev = await startSecured();
  const asAdmin = (method, path, body) => dev.api(method, path, body, basic("admin"));
  await asAdmin("PUT", "/users/alice", { password: "alice-password" });
  await asAdmin("POST", "/topics", { name: "orders" });
  await asAdmin("POST", "/acls", {
    permission: "allow",
    principal: "User:alice",
    host: "*",
    operation: "read",
    resource: "topic",
    pattern: "literal",
    name: "orders",
  });
  const page = await openPage(dev.url);
  const signIn = async (user) => {
    await page.field("User").fill(user);
    await page.field("Password").fill(`${user}-password`);
    await page.button("Sign in").click();
    await page.button("Sign out").waitFor();
  };
  await page.button("Sign in").waitFor();
  assert.deepEqual(await examine(page, "sign in"), []);
  await signIn("alice");
  await page.sees("needs the describe permission on the cluster");
  await visit(page, dev.url, "topics/orders");
  assert.equal(
    await page.button("Produce").getAttribute("title"),
    "You need the write permission on this topic.",
  );
  assert.ok(await page.button("Delete topic").isDisabled());
  await page.button("Sign out").click();
  await signIn("admin");
  await visit(page, dev.url, "access?tab=acls");
  await page.field("User").fill("alice");
  await page.field("Name").fill("orders");
  await page.button("Check").click();
  await page.sees("User:alice may read on topic orders");
  assert.deepEqual(await examine(page, "secured access"), []);
  assert.deepEqual(
    page.errors.filter((it) => !it.includes("401")),
    [],
  );
});
