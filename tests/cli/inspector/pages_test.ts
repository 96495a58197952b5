/**
 * The pages of the inspector without a browser, and so without scripts.
 *
 * @module
 * @level short
 * @portable long
 */

import { type Clock, ConnectionError, systemClock } from "@bq/core";
import { Hono } from "hono";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import {
  DEAD_LETTER_QUEUE,
  linksTo,
  linkTo,
  type Memory,
  memoryTransportWith,
  test,
  URN,
  visibleText,
  Visit,
} from "./site.ts";

test("links lead from the queues to a cause, its list, a message and its trace", async () => {
  const visit = new Visit();
  assert.match(visibleText(await visit.get("/")), /No queues yet/);
  assert.match(visibleText(await visit.get(DEAD_LETTER_QUEUE)), /No dead letters/);
  await visit.fail(60);
  const { trace_id: traceId } = JSON.parse((await visit.bodies("orders.dlq"))[0]!);
  await visit.bq.publish("urn:shop:emails:send", {}, { queue: "emails", traceId });

  const causes = await visit.get(linkTo("causes", await visit.get("/")));
  assert.match(visibleText(causes), /60 dead letters, 1 cause/);
  const first = await visit.get(linksTo("messages", causes).at(-1)!);
  const second = await visit.get(linksTo("messages", first).at(-1)!);
  assert.deepEqual([first, second].map((page) => linksTo("message", page).length), [50, 10]);
  const message = visibleText(await visit.get(linkTo("message", first)));
  assert.match(message, /Query timeout in order 0 .* "shop": 7 .* Trace .* urn:shop:emails:send/);

  assert.equal(
    linksTo("message", await visit.get(`${DEAD_LETTER_QUEUE}&where=data.shop:7`)).length,
    30,
  );
  assert.match(
    visibleText(await visit.get(`${DEAD_LETTER_QUEUE}&where=data.shop:9`)),
    /Nothing matches/,
  );
  const wrong = await visit.get(`${DEAD_LETTER_QUEUE}&where=data.shop:7+colour:red`);
  assert.equal(wrong.status, 400);
  assert.match(wrong.text, /data.shop:7 <mark>colour/);
  const lines = (await visit.get("/export?queue=orders&dead=true&where=data.shop:7")).text;
  assert.equal(lines.trimEnd().split("\n").length, 30);
});

test("it mounts under a path, whether or not the server takes that away", async () => {
  const visit = new Visit({ basePath: "/admin/queues/" });
  await visit.fail(1);
  const servers = [
    new Hono().all("/admin/queues/*", (c) => visit.handler(c.req.raw)),
    new Hono().all(
      "/admin/queues/*",
      (c) => visit.handler(new Request(c.req.url.replace("/admin/queues", ""))),
    ),
  ];
  for (const server of servers) {
    const page = await (await server.request("/admin/queues")).text();
    const links = [...page.matchAll(/(?:href|src)="(\/[^"]*)"/g)].map(([, link]) => link!);
    assert.ok(links.length > 5);
    for (const link of links) assert.equal((await server.request(link)).status, 200, link);
  }
});

test("a plan changes nothing, and is applied once", async () => {
  const visit = new Visit();
  await visit.fail(6);
  const plan = await visit.post("/plan?queue=orders&where=data.shop:7", { action: "redrive" });
  assert.match(visibleText(plan), /Redrive 3 dead letters/);
  assert.equal((await visit.bodies("orders.dlq")).length, 6);
  const reports = await Promise.all([visit.apply(plan), visit.apply(plan)]);
  assert.match(reports[1], /Done 3 of 3 redriven/);
  assert.equal((await visit.bodies("orders")).length, 3);
  await visit.bq.consume({ waitMs: 0 });
  await visit.apply(plan);
  assert.equal((await visit.bodies("orders.dlq")).length, 6);
});

test("one message is dropped, and the others stay as they are", async () => {
  const visit = new Visit();
  await visit.fail(3);
  const [a, , c] = await visit.bodies("orders.dlq");
  const message = await visit.get(linksTo("message", await visit.get(DEAD_LETTER_QUEUE))[1]!);
  await visit.apply(await visit.post(linkTo("plan", message), { action: "drop" }));
  assert.deepEqual(await visit.bodies("orders.dlq"), [a, c]);
  assert.equal((await visit.get(message.path)).status, 404);
});

test("a patch edits all that match, after the check, and keeps long integers", async () => {
  const visit = new Visit({
    check: (_, data) =>
      data.shop === 0 ? Promise.reject(new Error("there is no shop 0")) : undefined,
  });
  await visit.fail(4, { account: 12345678901234567891n });
  const edit = (text: string) =>
    visit.post("/plan?queue=orders&where=data.shop:7", { action: "edit", text });
  assert.match(visibleText(await edit("{")), /it is not valid JSON/);
  assert.match(visibleText(await edit("[]")), /must be a JSON object/);
  assert.match(visibleText(await edit('{"shop": 0}')), /there is no shop 0/);
  await visit.apply(await edit('{"shop": 1, "n": null}'));
  const sent = await visit.bodies("orders");
  assert.equal(sent.length, 2);
  for (const body of sent) assert.match(body, /"data":\{"shop":1,"account":12345678901234567891\}/);

  const message = await visit.get(linkTo("message", await visit.get(DEAD_LETTER_QUEUE)));
  const editor = await visit.get(linkTo("edit", message));
  assert.match(visibleText(editor), /"account": 12345678901234567891/);
  const text = '{"account": 12345678901234567892}';
  await visit.apply(
    await visit.post(linkTo("plan", editor), { action: "edit", whole: "true", text }),
  );
  assert.match((await visit.bodies("orders"))[2]!, /"data":\{"account":12345678901234567892\}/);
});

test("progress shows without scripts, and stop ends a run with its report", async () => {
  const visit = new Visit();
  await visit.fail(300);
  const plan = await visit.post("/plan?queue=orders", { action: "redrive" });
  assert.equal((await visit.post(linkTo("apply", plan), { rate: "-1" })).status, 400);
  const progress = await visit.post(linkTo("apply", plan), { rate: "1" });
  assert.match(progress.text, /<noscript>\s*<meta http-equiv="refresh"/);
  assert.equal(linkTo("job", await visit.get("/")), plan.path);
  await eventually(async () =>
    assert.match(visibleText(await visit.get(plan.path)), / [1-9]\d* of 300/)
  );
  await visit.post(linkTo("stop", progress));
  const done = Number(/Stopped (\d+) of 300/.exec(await visit.report(plan))![1]);
  assert.equal((await visit.bodies("orders")).length, done);
  assert.equal((await visit.bodies("orders.dlq")).length, 300 - done);
});

test("where looking means receiving, only a POST looks, and a refresh does not", async () => {
  let looks = 0;
  const transport = memoryTransportWith((inner) => ({
    capabilities: { ...inner.capabilities, peekReceives: true },
    peek: (...args: Parameters<NonNullable<Memory["peek"]>>) => (looks++, inner.peek!(...args)),
  }));
  const visit = new Visit({}, transport);
  await visit.fail(2);
  const gates = [
    DEAD_LETTER_QUEUE,
    "/causes?queue=orders",
    "/trace?id=1",
    "/message?queue=orders&ref=1",
  ];
  for (const path of gates) {
    assert.match(visibleText(await visit.get(path)), /browsing requires receiving the messages/);
  }
  for (const page of ["", "numbers", "export", "bytes", "edit"]) {
    await visit.get(`/${page}?queue=orders&dead=true&ref=1`);
  }
  assert.equal(looks, 0);

  const list = await visit.post(DEAD_LETTER_QUEUE);
  const afterPost = looks;
  assert.ok(afterPost > 0);
  assert.equal(linksTo("message", await visit.get(list.path)).length, 2);
  const message = await visit.get(linkTo("message", list));
  assert.match((await visit.get(linkTo("bytes", message))).text, new RegExp(URN));
  assert.equal((await visit.get(linkTo("edit", message))).status, 200);
  assert.equal(looks, afterPost);
});

test("a broker that is down gets a page that says so, without its password", async () => {
  const clock: Clock = {
    ...systemClock,
    sleep: (ms, signal) => systemClock.sleep(ms / 30, signal),
  };
  const error = new ConnectionError("Cannot connect to redis://app:secret-word@127.0.0.1:1");
  const visit = new Visit({}, memoryTransportWith(() => ({ open: () => Promise.reject(error) })), {
    clock,
  });
  for (const path of ["/", DEAD_LETTER_QUEUE]) {
    const answer = await visit.get(path);
    assert.equal(answer.status, 503);
    assert.match(visibleText(answer), /The broker cannot be reached .*Cannot connect to redis/);
    assert.doesNotMatch(answer.text, /secret-word/);
  }
});

test("where the broker cannot list queues, the client's own is shown and others open by name", async () => {
  const visit = new Visit({}, memoryTransportWith(() => ({ queues: undefined })));
  assert.match(visibleText(await visit.get("/")), /cannot list this broker's queues.* orders /);
});
