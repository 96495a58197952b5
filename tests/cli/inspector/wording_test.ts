/**
 * Tests that the inspector and the commands show numbers, ids, causes, pauses and planned waits
 * without misleading an operator.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import { type BabelQueue, memory } from "@bq/core";
import { groups } from "@bq/core/operations";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { BROKERS, SECOND, URN as WORK, withFixture } from "../../features/companion/fixture.ts";
import { Crew, crewTest } from "../crew.ts";
import { Shop } from "../shop.ts";
import { DEAD_LETTER_QUEUE, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

test("list rows and a plan's samples show the stored digits", async () => {
  const visit = new Visit();
  const data = '{"total":1234567890123.456789,"rate":1.10}';
  await visit.fail(1);
  const [stored] = await visit.bodies("orders.dlq");
  const body = JSON.stringify({ ...JSON.parse(stored!), data: "DATA" }).replace('"DATA"', data);
  await visit.bq.transport.publish("orders.dlq", [{ body: new TextEncoder().encode(body) }]);

  const list = await visit.get(DEAD_LETTER_QUEUE);
  const plan = await visit.post(linkTo("plan", list), { action: "redrive" });

  assert.match(visibleText(plan), /Redrive 2 dead letters/);
  for (const page of [list, plan]) assert.ok(visibleText(page).includes(data), visibleText(page));
});

test("a search finds an id in upper case, and asks for the whole of a short one", async () => {
  const visit = new Visit();
  const id = await visit.bq.publish(URN, {});

  assert.match(visibleText(await visit.get(`/trace?id=${id.toUpperCase()}`)), new RegExp(URN));
  for (const part of [id.slice(0, 8), `${id.slice(0, 8)}…${id.slice(-6)}`]) {
    const text = visibleText(await visit.get(`/trace?id=${encodeURIComponent(part)}`));
    assert.match(text, /Enter the whole id/);
    assert.doesNotMatch(text, /Nothing found/);
  }
});

crewTest("bq trace does the same", async (crew) => {
  const id = await crew.timer(1);
  assert.ok((await crew.bq(`trace ${id.toUpperCase()}`)).stdout.includes(id));
  assert.match((await crew.bq(`trace ${id.slice(0, 8)}`)).stderr, /matches only whole ids/);
});

const CAUSES: Readonly<Record<string, string>> = {
  "byte 17 is not UTF-8": "byte <n> is not UTF-8",
  "no postgres://app:hunter22@db.internal:5432/shop": "no postgres://***@db.internal:<n>/shop",
  "no postgres://app:p@ss.word@10.0.0.7:5432/shop": "no postgres://***@10.0.0.7:<n>/shop",
};

for (const [error, cause] of Object.entries(CAUSES)) {
  test(`a cause reads '${cause}', and its filter matches`, async () => {
    const shop = await new Shop().fail({ fault: error });
    const visit = new Visit({}, memory({ store: shop.store }));

    const page = await visit.get("/causes?queue=orders");

    const text = page.text.replace(/<\/?var>/g, "").replaceAll("&lt;", "<").replaceAll("&gt;", ">");
    assert.ok(text.includes(cause), visibleText(page));
    assert.doesNotMatch(text, /hunter22|ss\.word/);
    assert.ok((await shop.bq("dlq groups orders.dlq --json")).stdout.includes(cause));
    const where = (await groups(visit.bq, "orders.dlq")).groups[0]!.filter;
    assert.equal((await groups(visit.bq, "orders.dlq", { where })).matched, 1);
  });
}

test("a pause of all queues counts processes, and each queue then offers Resume", async () => {
  const crew = new Crew();
  const runs = ["web-1", "web-2"].map((name) =>
    crew.client(name).handle(URN, () => {}).run({ queues: ["orders", "mail", "files"] })
  );
  try {
    const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
    const plan = await eventually(async () => {
      const page = await visit.get("/pause?all=true");
      assert.equal(visibleText(page).match(/web-\d on /g)?.length, 6);
      return page;
    });
    assert.match(visibleText(plan), /will reach 2 workers/);
    assert.match((await crew.bq("pause --all --dry-run")).stdout, /all queues in 2 workers/);

    await visit.post("/pause?all=true", { reason: "deploy" });

    const page = await visit.get("/workers");
    assert.deepEqual(linksTo("pause", page), []);
    assert.equal(visibleText(page).match(/Resume all/g)?.length, 4);
  } finally {
    await crew.close();
    await Promise.all(runs);
  }
});

async function assertPlannedWait(bq: BabelQueue, queue: string, words: RegExp): Promise<void> {
  const handler = inspector(bq, { authorize: () => true, write: true, queues: [queue] });
  const read = async (path: string): Promise<string> =>
    await (await handler(new Request(`http://localhost${path}`))).text();
  for (const path of ["/", `/numbers?queue=${queue}`, "/workers"]) {
    const text = await read(path);
    assert.match(text, words, path);
    assert.match(text, /class="chip ready">limited/, path);
    assert.doesNotMatch(text, /chip warn/, path);
  }
  assert.doesNotMatch(await read("/metrics"), /^bq_inspector_problem/m);
}

test("a wait for a higher queue is explained, and is no problem", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq } = client({ pollTimeoutMs: 20 * SECOND });
    bq.handle(WORK, (_, { signal }) => clock.sleep(20 * SECOND, signal));
    for (const queue of ["paid", "free"]) {
      await bq.publishMany(Array.from({ length: 20 }, () => ({ message: WORK, data: {}, queue })));
    }
    void bq.run({ priority: ["paid", "free"], concurrency: 1 });
    await clock.advance(80 * SECOND);

    await assertPlannedWait(bq, "free", /queues with a higher priority/);
  }));

test("a wait for a shared cap is explained, and is no problem", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const concurrency = { max: 2, shared: { max: 1, name: "imports" } };
    for (const queue of ["large", "small"]) {
      const { bq } = client({ queue, concurrency, pollTimeoutMs: 20 * SECOND });
      bq.handle(WORK, (_, { signal }) => clock.sleep(100 * SECOND, signal));
      await bq.publish(WORK, {});
      void bq.run();
      await clock.advance(SECOND);
    }
    await clock.advance(80 * SECOND);

    await assertPlannedWait(client().bq, "small", /of a shared cap/);
  }));
