/**
 * Tests browsing and changing messages in the inspector (`reading.ts` and `writing.ts` in
 * `cli/inspector/`). There is no browser, so the pages must work without scripts.
 *
 * A _plan_ previews an operation. `visit.fail(count)` creates dead letters numbered from 0. The
 * even ones have `shop: 7`, so the filter `data.shop:7` matches half of them.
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

test("dead letters can be browsed from the overview down to a trace, filtered and exported", async () => {
  const visit = new Visit();
  assert.match(visibleText(await visit.get("/")), /No queues yet/);
  assert.match(visibleText(await visit.get(DEAD_LETTER_QUEUE)), /No dead letters/);

  await visit.fail(60);
  const { trace_id: traceId } = JSON.parse((await visit.bodies("orders.dlq"))[0]!);
  await visit.bq.publish("urn:shop:emails:send", {}, { queue: "emails", traceId });

  const causes = await visit.get(linkTo("causes", await visit.get("/")));
  assert.match(visibleText(causes), /60 dead letters, 1 cause/);
  const firstPage = await visit.get(linksTo("messages", causes).at(-1)!);
  const secondPage = await visit.get(linksTo("messages", firstPage).at(-1)!);
  // A page has 50 rows.
  assert.equal(linksTo("message", firstPage).length, 50);
  assert.equal(linksTo("message", secondPage).length, 10);
  const message = visibleText(await visit.get(linkTo("message", firstPage)));
  assert.match(message, /Query timeout in order 0 .* "shop": 7 .* Trace .* urn:shop:emails:send/);

  // Filter the list.
  assert.equal(
    linksTo("message", await visit.get(`${DEAD_LETTER_QUEUE}&where=data.shop:7`)).length,
    30,
  );
  assert.match(
    visibleText(await visit.get(`${DEAD_LETTER_QUEUE}&where=data.shop:9`)),
    /Nothing matches/,
  );
  const invalidFilter = await visit.get(`${DEAD_LETTER_QUEUE}&where=data.shop:7+colour:red`);
  assert.equal(invalidFilter.status, 400);
  assert.match(invalidFilter.text, /data.shop:7 <mark>colour/);

  const exported = (await visit.get("/export?queue=orders&dead=true&where=data.shop:7")).text;
  assert.equal(exported.trimEnd().split("\n").length, 30);
});

const MOUNTS = [
  { how: "keeps", forward: (request: Request) => request },
  { how: "strips", forward: ({ url }: Request) => new Request(url.replace("/admin/queues", "")) },
];

for (const { how, forward } of MOUNTS) {
  test(`with basePath, the overview's links work if the server ${how} the prefix`, async () => {
    const visit = new Visit({ basePath: "/admin/queues/" });
    await visit.fail(1);
    const server = new Hono().all("/admin/queues/*", (c) => visit.handler(forward(c.req.raw)));
    const page = await (await server.request("/admin/queues")).text();
    const links = [...page.matchAll(/(?:href|src)="(\/[^"]*)"/g)].map(([, link]) => link!);
    assert.ok(links.length > 5, `the page has only these links: ${links}`);
    for (const link of links) {
      const { status } = await server.request(link);
      assert.equal(status, 200, `${link} returned ${status}`);
    }
  });
}

test("a plan changes nothing until it is applied, and runs once however often it is submitted", async () => {
  const visit = new Visit();
  await visit.fail(6);
  const plan = await visit.post("/plan?queue=orders&where=data.shop:7", { action: "redrive" });
  assert.match(visibleText(plan), /Redrive 3 dead letters/);
  assert.equal((await visit.bodies("orders.dlq")).length, 6);

  const reports = await Promise.all([visit.apply(plan), visit.apply(plan)]);
  assert.match(reports[1], /Done 3 of 3 redriven/);
  assert.equal((await visit.bodies("orders")).length, 3);

  // The three messages fail again. Resubmitting the plan must not redrive them.
  await visit.bq.consume({ waitMs: 0 });
  await visit.apply(plan);
  assert.equal((await visit.bodies("orders.dlq")).length, 6);
});

test("a drop from a message's page removes only that message", async () => {
  const visit = new Visit();
  await visit.fail(3);
  const [first, , third] = await visit.bodies("orders.dlq");
  const message = await visit.get(linksTo("message", await visit.get(DEAD_LETTER_QUEUE))[1]!);
  await visit.apply(await visit.post(linkTo("plan", message), { action: "drop" }));
  assert.deepEqual(await visit.bodies("orders.dlq"), [first, third]);
  assert.equal((await visit.get(message.path)).status, 404);
});

test("an edit that passes 'check' patches every match or replaces one message's data, and keeps large integers exact", async () => {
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

  // In a patch, null removes a field.
  await visit.apply(await edit('{"shop": 1, "n": null}'));
  const sent = await visit.bodies("orders");
  assert.equal(sent.length, 2);
  for (const body of sent) assert.match(body, /"data":\{"shop":1,"account":12345678901234567891\}/);

  // A single message's editor replaces all of its data.
  const message = await visit.get(linkTo("message", await visit.get(DEAD_LETTER_QUEUE)));
  const editor = await visit.get(linkTo("edit", message));
  assert.match(visibleText(editor), /"account": 12345678901234567891/);
  const text = '{"account": 12345678901234567892}';
  await visit.apply(
    await visit.post(linkTo("plan", editor), { action: "edit", whole: "true", text }),
  );
  assert.match((await visit.bodies("orders"))[2]!, /"data":\{"account":12345678901234567892\}/);
});

test("a running plan shows its progress without scripts, and reports its count when stopped", async () => {
  const visit = new Visit();
  await visit.fail(300);
  const plan = await visit.post("/plan?queue=orders", { action: "redrive" });
  assert.equal((await visit.post(linkTo("apply", plan), { rate: "-1" })).status, 400);

  // At one message a second, the redrive is still running when the test stops it.
  const progress = await visit.post(linkTo("apply", plan), { rate: "1" });
  assert.match(progress.text, /<noscript>\s*<meta http-equiv="refresh"/);
  assert.equal(linkTo("job", await visit.get("/")), `${plan.path}&from=%2F`);
  await eventually(async () =>
    assert.match(visibleText(await visit.get(plan.path)), / [1-9]\d* of 300/)
  );

  await visit.post(linkTo("stop", progress));
  const done = Number(/Stopped (\d+) of 300/.exec(await visit.report(plan))![1]);
  assert.equal((await visit.bodies("orders")).length, done);
  assert.equal((await visit.bodies("orders.dlq")).length, 300 - done);
});

test("if peeking receives messages, only a POST peeks, and later GETs reuse its result", async () => {
  let peeks = 0;
  const transport = memoryTransportWith((inner) => ({
    capabilities: { ...inner.capabilities, peekReceives: true },
    peek: (...args: Parameters<NonNullable<Memory["peek"]>>) => {
      peeks++;
      return inner.peek!(...args);
    },
  }));
  const visit = new Visit({}, transport);
  await visit.fail(2);
  const pathsThatAskFirst = [
    DEAD_LETTER_QUEUE,
    "/causes?queue=orders",
    "/trace?id=1",
    "/message?queue=orders&ref=1",
  ];
  for (const path of pathsThatAskFirst) {
    const text = visibleText(await visit.get(path));
    assert.match(text, /browsing requires receiving the messages/, `${path} shows: ${text}`);
  }
  for (const page of ["", "numbers", "export", "bytes", "edit"]) {
    await visit.get(`/${page}?queue=orders&dead=true&ref=1`);
  }
  assert.equal(peeks, 0);

  const list = await visit.post(DEAD_LETTER_QUEUE);
  const peeksAfterPost = peeks;
  assert.ok(peeksAfterPost > 0, "the POST did not peek");
  assert.equal(linksTo("message", await visit.get(list.path)).length, 2);
  const message = await visit.get(linkTo("message", list));
  assert.match((await visit.get(linkTo("bytes", message))).text, new RegExp(URN));
  assert.equal((await visit.get(linkTo("edit", message))).status, 200);
  assert.equal(peeks, peeksAfterPost);
});

test("if the broker is down, a page returns 503 and shows the error without the password", async () => {
  // A page waits 3 s for a connection. This clock shortens the wait to 100 ms.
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
    assert.equal(answer.status, 503, `${path} returned ${answer.status}`);
    assert.match(visibleText(answer), /The broker cannot be reached .*Cannot connect to redis/);
    assert.doesNotMatch(answer.text, /secret-word/);
  }
});

test("if the broker cannot list queues, the client's queue is shown, and others can be opened by name", async () => {
  const visit = new Visit({}, memoryTransportWith(() => ({ queues: undefined })));
  const overview = await visit.get("/");
  assert.match(visibleText(overview), /cannot list this broker's queues.* orders /);

  await visit.bq.publish("urn:shop:emails:send", {}, { queue: "emails" });
  assert.match(overview.text, /action="\/messages">[^]*?<input name="queue"/);
  assert.match(visibleText(await visit.get("/messages?queue=emails")), /urn:shop:emails:send/);
});
