/**
 * Tests the option `queues` on a shared dead-letter queue (`cli/inspector/limited_client.ts`).
 *
 * The inspector is limited to `orders`. The queue `failed` holds a failed job of `payroll`, and
 * then one of `orders`, in the same trace. Their data and errors contain `<queue>-secret`.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { type FoundMessage, search } from "@bq/core/operations";
import assert from "node:assert/strict";
import { createApp } from "../../../cli/inspector/inspector.ts";
import { Site } from "../../../cli/inspector/site.ts";
import { bytes, text } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import {
  DEAD_LETTER_QUEUE,
  linkTo,
  type Memory,
  memoryTransportWith,
  test,
  Visit,
} from "./site.ts";

const JOB = "urn:shop:reports:build";

interface Setup {
  readonly visit: Visit;
  readonly own: FoundMessage;
  readonly foreign: FoundMessage;
}

async function setUp(transport: Memory = memory(), queues: string[] = ["orders"]): Promise<Setup> {
  const store = new MemoryCompanionStore();
  const companion = defineCompanion(store);
  const visit = new Visit({ queues }, transport, { deadLetter: { queue: "failed" }, companion });
  const jobs = new Jobs(visit.bq);
  jobs.handle(JOB, ({ note }) => Promise.reject(new Error(String(note))));
  for (const queue of ["payroll", "orders"]) {
    await jobs.publish(JOB, { note: `${queue}-secret` }, { queue, traceId: "shared" });
    await visit.bq.consume({ queue, maxMessages: 1 });
  }
  const [foreign, own] = await deadLetters(visit);
  return { visit, own: own!, foreign: foreign! };
}

function deadLetters({ bq }: Visit): Promise<FoundMessage[]> {
  return Array.fromAsync(search(bq, "failed", { receive: true }));
}

/** Lists the registered routes, so that a new route is tested too. */
function routesOf({ bq }: Visit): { method: string; path: string }[] {
  const { routes } = createApp(new Site(bq, { authorize: () => true }));
  return routes.filter(({ method }) => method !== "ALL").flatMap(({ method, path }) => {
    const alternatives = /\{(.*)\}/.exec(path)?.[1]?.split("|") ?? [path.slice(1)];
    return alternatives.map((name) => ({ method, path: `/${name}` }));
  });
}

const BROKERS = [
  { broker: "that peeks", create: () => memory() },
  {
    broker: "that cannot peek",
    create: () =>
      memoryTransportWith(({ capabilities }) => ({
        capabilities: { ...capabilities, peek: false },
      })),
  },
];

const CHANGES = [
  { what: "a drop", path: "/plan?queue=orders", form: { action: "drop" } },
  { what: "a redrive", path: "/plan?queue=orders", form: { action: "redrive", to: "orders" } },
  { what: "a trial", path: "/plan?queue=orders", form: { action: "redrive", trial: "true" } },
  { what: "an edit", path: "/plan?queue=orders", form: { action: "edit", text: '{"n":1}' } },
  { what: "a retry of all jobs", path: "/retry?all=true", form: {} },
];

for (const { broker, create } of BROKERS) {
  test(`on a broker ${broker}, no route shows another queue's dead letter`, async () => {
    const { visit, own, foreign } = await setUp(create());
    const queries = [
      "all=true",
      "newest=true&state=failed",
      "where=error~secret",
      "id=shared",
      `ref=${own.ref}`,
      `ref=${foreign.ref}&id=${foreign.id}`,
    ];
    const pathsWithOwnLetter = new Set<string>();
    for (const { method, path } of routesOf(visit)) {
      for (const query of queries) {
        const url = `${path}?queue=orders&dead=true&${query}`;
        const page = method === "GET"
          ? await visit.get(url)
          : await visit.post(url, { action: "drop" });
        // A trace shows no data, but links to the letter. Any page may repeat a ref from its URL.
        const shows = ({ data, ref }: FoundMessage): boolean =>
          page.text.includes(String(data!["note"])) ||
          (!url.includes(ref) && page.text.includes(ref));
        assert.ok(!shows(foreign), `${method} ${url} shows the letter`);
        if (shows(own)) pathsWithOwnLetter.add(path);
      }
    }
    for (const path of ["/messages", "/causes", "/message", "/bytes", "/edit", "/trace", "/plan"]) {
      assert.ok(pathsWithOwnLetter.has(path), `${path} hides the letter of 'orders' too`);
    }
  });

  for (const { what, path, form } of CHANGES) {
    test(`on a broker ${broker}, ${what} leaves another queue's dead letter`, async () => {
      const { visit, foreign } = await setUp(create());
      const plan = await visit.post(path, form as Record<string, string>);
      await visit.post(linkTo("apply", plan));
      await eventually(async () => !(await visit.get(plan.path)).text.includes("<progress"));
      assert.deepEqual((await deadLetters(visit)).map(({ id }) => id), [foreign.id]);
    });
  }
}

test("a letter that records no queue is listed, even behind a page of hidden letters", async () => {
  const { visit, foreign } = await setUp();
  // A page has 50 rows.
  for (let count = 0; count < 60; count++) await visit.bq.publishRaw("failed", foreign.body);
  await visit.bq.publishRaw("failed", bytes('{"job":"urn:shop:nameless","data":{}}'));
  assert.match((await visit.get(DEAD_LETTER_QUEUE)).text, /nameless/);
});

test("a redrive of all letters still leaves a poison message", async () => {
  const { visit, own } = await setUp();
  const poison = text(own.body).replace('"reason":"failed"', '"reason":"poison"');
  await visit.bq.publishRaw("failed", bytes(poison));
  await visit.apply(await visit.post("/plan?queue=orders", { action: "redrive" }));
  assert.equal((await visit.bodies("orders")).length, 1);
});

test("listing the dead-letter queue itself in 'queues' shows all of its letters", async () => {
  const { visit } = await setUp(memory(), ["orders", "failed"]);
  assert.match((await visit.get(DEAD_LETTER_QUEUE)).text, /payroll-secret/);
});

test("if 'queues' hides every dead letter, the page explains that instead of calling the queue empty", async () => {
  const { visit } = await setUp(memory(), ["mail"]);
  const { text } = await visit.get("/messages?queue=mail&dead=true");
  assert.match(text, /may name its meta\.queue/);
  assert.doesNotMatch(text, /is empty/);
});
