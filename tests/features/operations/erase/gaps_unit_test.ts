/**
 * Tests the filters that `planErase` refuses, the _gaps_ that it reports (places that it could not
 * see or clean), and its progress. See `features/operations/changing/erase/`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, type JsonObject, memory, MemoryStore } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { type ErasureProgress, planDropTimers, planErase, searchTimers } from "@bq/core/operations";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { bodiesOn, publishBodies, removeTransportFeatures } from "../records.ts";
import {
  type Fixture,
  gapsOf,
  HOUR,
  JOB,
  MAIL,
  publishEverything,
  runWork,
  secret,
  WHERE,
  withClients,
} from "./fixture.ts";

const CIPHERTEXT = "q83vEjRWeJq8Zv3kT1mYBw0sXcPn4LrA7uHdG2fKoNiVtE5x";

function testErasure(title: string, work: (fixture: Fixture) => Promise<void>): void {
  test(title, () => {
    const store = new MemoryStore();
    return withClients(() => memory({ store }), work);
  });
}

for (
  const where of [
    "data.customer:47*",
    "data.customer~4711",
    "data.customer>1",
    "-data.customer:8",
    "data.customer:undefined",
    'data.customer:""',
    "4711",
    "urn:mail:*",
    "data.customer:4711 age>1h",
  ]
) {
  testErasure(
    `planErase refuses the filter ${where}`,
    ({ bq }) =>
      assert.rejects(planErase(bq, { where }), { code: "invalid_option", message: /exact id/ }),
  );
}

testErasure("planErase refuses a missing filter, no queues, and an Outbox", async ({ bq }) => {
  const outbox = new Outbox(bq, new InMemoryOutboxStore());
  await assert.rejects(planErase(bq, {} as never), /where/);
  await assert.rejects(planErase(bq, { where: WHERE, queues: [] }), /at least one queue/);
  await assert.rejects(planErase(bq, { where: WHERE, outbox } as never), /an outbox store/);
});

const FIELD_CASES: readonly { what: string; where?: string; data: JsonObject[]; gap?: RegExp }[] = [
  {
    what: "a mistyped field",
    where: "data.custmer:4711",
    data: [{ customer: 4711 }],
    gap: /custmer/,
  },
  { what: "an object", where: "data.order:4711", data: [{ order: { n: 1 } }], gap: /plain value/ },
  {
    what: "the id in a related field",
    data: [{ customer: 8 }, { order: { customer_id: 4711 } }],
    gap: /data\.order\.customer_id/,
  },
  {
    what: "a field that has the customer's name instead of the id",
    data: [{ customer: "Ada", customerId: 4711 }],
    gap: /data\.customerId/,
  },
  {
    what: "another customer's message that refers to the erased one",
    data: [{ customer: 8, referringCustomer: 4711 }, { customer: 4711 }],
  },
  {
    what: "the id inside the field",
    data: [{ customer: 8 }, { customer: { id: "4711" } }],
    gap: /data\.customer\.id/,
  },
  {
    what: "an encrypted field",
    data: [{ customer: 8 }, { customer: CIPHERTEXT }],
    gap: /encrypted/,
  },
  { what: "a mistyped URN", where: `${WHERE} urn:mial:*`, data: [{ customer: 4711 }], gap: /URN/ },
  { what: "the same number in an unrelated field", data: [{ customer: 8 }, { product: 4711 }] },
  { what: "a field that only the erased messages had", data: [{ customer: 4711 }, { product: 9 }] },
  { what: "empty queues", data: [] },
];

for (const { what, where = WHERE, data, gap } of FIELD_CASES) {
  testErasure(`an erasure reports ${gap ? "a" : "no"} gap for ${what}`, async ({ bq, erase }) => {
    for (const payload of data) await bq.publish(MAIL, payload);
    const { gaps } = await erase({ where });
    assert.deepEqual(gaps.map(({ reason }) => reason), gap ? ["wrongField"] : []);
    if (gap) assert.match(gaps[0]!.text, gap);
  });
}

testErasure("an unreadable message with the id is a gap", async ({ bq, erase }) => {
  await publishBodies(bq, "mail.dlq", ['{"data":{"customer":4711']);
  await publishBodies(bq, "other.dlq", ['{"data":{"customer":8']);
  assert.deepEqual(gapsOf(await erase()), ["hidden queue 'mail.dlq'"]);
});

test("an erasure without a companion removes messages, and names the companion", async () => {
  const bq = new BabelQueue(memory());
  await bq.publish(MAIL, { customer: 4711 });
  const report = await (await planErase(bq, { where: WHERE })).apply();
  assert.equal(report.done, 1);
  assert.deepEqual(gapsOf(report), ["hidden the companion"]);
  await bq.close();
});

testErasure("a message that the broker delays is a gap, and its job keeps the tag", async (f) => {
  const after = [{ message: JOB, data: {}, queue: "work" }];
  await f.jobs.publish(JOB, { customer: 4711 }, { after });
  const body = bytes(JSON.stringify({ job: MAIL, data: { customer: 4711 } }));
  await f.bq.connect();
  await f.bq.transport.publish("later", [{ body, delayMs: HOUR }]);
  assert.deepEqual(gapsOf(await f.erase()), ["notRemovable queue 'later'"]);
  assert.equal((await f.find('"erasure"')).length, 1);
});

testErasure("without single removal, only dead letters are dropped", async (fixture) => {
  const { bq } = fixture;
  for (const customer of [1, 4711, 2]) {
    await bq.publish(MAIL, { customer, fails: true }, { queue: "work" });
    await bq.publish(MAIL, { customer }, { queue: "mail" });
  }
  await runWork(fixture);
  const waiting = await bodiesOn(bq, "mail");
  removeTransportFeatures(bq, "peek", "remove");

  const report = await (await planErase(bq, { where: WHERE })).apply();
  assert.deepEqual(report.counts, [{ kind: "deadLetters", queue: "work.dlq", count: 1 }]);
  assert.deepEqual(gapsOf(report), ["notRemovable queue 'mail'"]);
  assert.deepEqual(await bodiesOn(fixture.client().bq, "mail"), waiting);
});

for (
  const { days, gaps } of [{ days: 29, gaps: [] }, { days: 31, gaps: ["keptLong finished jobs"] }]
) {
  testErasure(`a result that is kept for ${days} days causes ${gaps.length} gaps`, async (f) => {
    const { bq } = f.client({ companion: true });
    const keepMs = days * 24 * HOUR;
    const jobs = new Jobs(bq, { keepMs }).handle(JOB, () => "result");
    const id = await jobs.publish(JOB, { customer: 4711 });
    await bq.consume({ waitMs: 0 });
    const report = await (await planErase(bq, { where: WHERE })).apply();
    assert.equal(report.completeAtMs, (await jobs.status(id))!.updatedAtMs + keepMs);
    assert.deepEqual(gapsOf(report), gaps);
  });
}

testErasure("completeAtMs covers records beyond the budget of one scan", async (fixture) => {
  const firstExpiryMs = Date.now() + HOUR;
  // One scan reads 25,000 records.
  const timers = Array.from({ length: 26_000 }, (_, n) => {
    const dueAtMs = firstExpiryMs + n;
    const data = bytes(JSON.stringify({ v: 1, state: "done", expiresAtMs: dueAtMs, result: n }));
    return { id: `jobs memory: ${n}`, version: "1", queue: "jobs memory:", dueAtMs, data };
  });
  await fixture.store.swap([{ expected: null, timers }]);
  assert.equal((await fixture.erase()).completeAtMs, firstExpiryMs + 25_999);
});

testErasure("an erasure stops after eight searches if the customer keeps publishing", async (f) => {
  const outbox = new InMemoryOutboxStore();
  const allRows = outbox.allRows.bind(outbox);
  // Each search finds a new row.
  outbox.allRows = () => {
    void outbox.save('{"job":"a","data":{"customer":4711}}', "mail");
    return allRows();
  };
  const report = await f.erase({ outbox });
  assert.equal(report.passes, 8);
  assert.deepEqual(gapsOf(report), ["remaining queue 'mail'"]);
});

testErasure("an erasure deletes the outbox rows of messages and jobs", async ({ bq, erase }) => {
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  const jobs = new Jobs(bq, { outbox });
  for (const customer of [4711, 8]) {
    await outbox.publish({}, MAIL, { customer }, { queue: "mail", key: "same" });
    await jobs.publish(JOB, { customer }, { queue: "exports", transaction: {} });
  }
  const { counts } = await erase({ outbox: store });
  assert.deepEqual(counts, [
    { kind: "outboxRows", queue: "exports", count: 1 },
    { kind: "outboxRows", queue: "mail", count: 1 },
  ]);
  const rows = await store.fetchUnpublished(10, { firstOfKey: true });
  assert.deepEqual(rows.map(({ id }) => id).sort(), ["ob-3", "ob-4"]);
});

testErasure("a custom outbox store is a gap", async ({ erase }) => {
  const outbox = { save: () => Promise.resolve("1") };
  assert.deepEqual(gapsOf(await erase({ outbox })), ["hidden the outbox"]);
});

testErasure("a signal stops an erasure, and a new plan finishes it", async (fixture) => {
  for (const customer of [4711, 8]) await publishEverything(fixture, customer);
  const plan = await planErase(fixture.bq, { where: WHERE });
  const controller = new AbortController();
  const onProgress = ({ done }: ErasureProgress): void => {
    if (done > 1) controller.abort();
  };
  const { stopped, error, done } = await plan.apply({ signal: controller.signal, onProgress });
  assert.deepEqual({ stopped, error }, { stopped: true, error: undefined });
  assert.ok(done > 1 && done < plan.count, `${done} of ${plan.count} were removed`);
  await assert.rejects(plan.apply(), /twice/);

  assert.deepEqual(gapsOf(await fixture.erase()), []);
  assert.deepEqual(await fixture.find(secret(4711)), []);
});

testErasure("planDropTimers with 'refs' drops those timers, and not their parent", async (f) => {
  const part = { message: JOB, data: { name: "part" }, delayMs: HOUR };
  await f.jobs.publish(JOB, { name: "parent" }, { after: [part] });
  await f.bq.publish(MAIL, { name: "other" }, { delayMs: HOUR, cancelable: true });
  const list = (where?: string) => Array.fromAsync(searchTimers(f.bq, "default", { where }));
  const refs = (await list("data.name:part")).map(({ ref }) => ref);

  const plan = await planDropTimers(f.bq, "default", { refs: [...refs, "0123456789abcdef"] });
  assert.equal((await plan.apply()).done, 1);
  assert.deepEqual((await list()).map(({ data }) => data!["name"]).sort(), ["other", "parent"]);
});

testErasure("an outbox that the client has, but the erasure lacks, is a gap", async ({ bq }) => {
  const store = new InMemoryOutboxStore();
  await new Outbox(bq, store).publish({}, MAIL, { customer: 4711 });

  const partial = await (await planErase(bq, { where: WHERE })).apply();
  assert.deepEqual(partial.gaps.map(({ place }) => place), ["the outbox"]);
  const whole = await (await planErase(bq, { where: WHERE, outbox: store })).apply();
  assert.deepEqual(whole.gaps, []);
  assert.equal(store.pendingCount(), 0);
});

testErasure("a job that came through an outbox shows another client that one exists", async (f) => {
  const store = new InMemoryOutboxStore();
  const jobs = new Jobs(f.bq, { outbox: new Outbox(f.bq, store) });
  await jobs.publish(JOB, { customer: 8 }, { transaction: {} });
  await new OutboxRelay(f.bq, store).drain();
  await jobs.publish(JOB, { customer: 4711 }, { transaction: {} });

  assert.deepEqual(gapsOf(await f.erase()), ["hidden the outbox"]);
  assert.equal(store.pendingCount(), 1);
  assert.deepEqual(gapsOf(await f.erase({ outbox: store })), []);
  assert.equal(store.pendingCount(), 0);
});

for (const [what, Class] of [["an outbox", Outbox], ["a relay", OutboxRelay]] as const) {
  testErasure(`a worker whose client has ${what} shows that an outbox exists`, async (f) => {
    const store = new InMemoryOutboxStore();
    new Class(f.bq, store);
    f.bq.handle(MAIL, () => {});
    void f.bq.run();
    await eventually(async () => (await f.store.workers(0)).length > 0);

    assert.deepEqual(gapsOf(await f.erase()), ["hidden the outbox"]);
    assert.deepEqual(gapsOf(await f.erase({ outbox: store })), []);
  });
}

/** Starts a worker whose client has an outbox, and waits until it has written its row. */
async function startOutboxWorker(f: Fixture): Promise<BabelQueue> {
  const { bq } = f.client();
  new Outbox(bq, new InMemoryOutboxStore());
  bq.handle(MAIL, () => {});
  void bq.run();
  await eventually(async () => (await f.store.workers(0)).length > 0);
  return bq;
}

testErasure("an omitted outbox stays a gap if its worker stops after the plan", async (f) => {
  const worker = await startOutboxWorker(f);
  const plan = await planErase(f.bq, { where: WHERE });
  await worker.close();

  assert.deepEqual(gapsOf(await plan.apply()), ["hidden the outbox"]);
});

testErasure("a worker that crashed an hour ago shows that an outbox exists", async (f) => {
  const worker = await startOutboxWorker(f);
  const [liveRow] = await f.store.workers(0);
  await worker.close();
  // A crash leaves the last row behind, whereas `close` deletes it.
  const seenAtMs = Date.now() - HOUR;
  const row = JSON.stringify({ ...JSON.parse(liveRow!), seenAtMs });
  await f.store.report({ id: "crashed", row, nowMs: 0, untilMs: seenAtMs + 10_000, counts: [] });

  const report = await f.erase();
  assert.deepEqual(gapsOf(report), ["hidden the outbox"]);
  assert.equal(report.passes, 1, "only a live worker calls for a second search");
});

testErasure("a custom outbox store is a gap, but leaves no tag on the erased jobs", async (f) => {
  await f.jobs.publish(JOB, { customer: 4711 });
  const outbox = { save: () => Promise.reject(new Error("An erasure saves no rows")) };

  const report = await f.erase({ outbox });
  assert.deepEqual(gapsOf(report), ["hidden the outbox"]);
  assert.equal((await f.find('"state":"cancelled"')).length, 1);
  assert.deepEqual(await f.find('"erasure"'), []);
});
