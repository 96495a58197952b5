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
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import { bytes } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";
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
    "data.customer:4711 data.customer:8",
    "data.customer:1,2 data.customer:2,3 data.customer:1,3",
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

const UUID = "3f2504e0-4f89-41d3-9a0c-0305e82c3301";
const SPELLINGS = [
  { what: "a UUID in capitals", stored: UUID, typed: UUID.toUpperCase(), isGap: true },
  {
    what: "an address in lower case",
    stored: "Ann@a.example",
    typed: "ann@a.example",
    isGap: true,
  },
  { what: "a number without its zeros", stored: "004711", typed: "4711", isGap: true },
  { what: "a number with extra zeros", stored: 4711, typed: "004711", isGap: true },
  { what: "a decomposed accent", stored: "m\u00fcller", typed: "mu\u0308ller", isGap: true },
  { what: "an invisible character", stored: "acme", typed: "acme\u200b", isGap: true },
  { what: "an id without its outer spaces", stored: " acme ", typed: "acme", isGap: true },
  { what: "a short id in another case", stored: "aB3x", typed: "Ab3x", isGap: false },
  { what: "a number without its last zero", stored: "47110", typed: "4711", isGap: false },
];

for (const { what, stored, typed, isGap } of SPELLINGS) {
  testErasure(`${what} removes nothing, and is ${isGap ? "a" : "no"} gap`, async (f) => {
    await f.bq.publish(MAIL, { customer: stored });
    const report = await f.erase({ where: `data.customer=${typed}` });
    assert.equal(report.done, 0);
    assert.deepEqual(gapsOf(report), isGap ? ["wrongField queue 'default'"] : []);
  });
}

testErasure("a plan names each id of a list that all terms accept", async ({ bq }) => {
  const listNotesOf = async (where: string): Promise<string[]> =>
    (await planErase(bq, { where })).notes.filter((note) => note.includes("lists"));
  assert.deepEqual(await listNotesOf("data.customer:4,711,9 data.customer:4,711"), [
    "The filter lists 2 ids in data.customer, and each is erased: '4', '711'.",
  ]);
  assert.deepEqual(await listNotesOf("data.customer=4,711"), []);
});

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
  const report = await (await planErase(bq, { where: WHERE, outbox: false })).apply();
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

  const report = await (await planErase(bq, { where: WHERE, outbox: false })).apply();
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
    const report = await (await planErase(bq, { where: WHERE, outbox: false })).apply();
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
  const plan = await planErase(fixture.bq, { where: WHERE, outbox: false });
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

testErasure("an omitted outbox is a gap, and the messages are still removed", async (f) => {
  await f.bq.publish(MAIL, { customer: 4711 });
  const report = await f.erase({ outbox: undefined });
  assert.deepEqual(gapsOf(report), ["hidden the outbox"]);
  assert.equal(report.done, 1);
});

testErasure("a custom outbox store is a gap, but leaves no tag on the erased jobs", async (f) => {
  await f.jobs.publish(JOB, { customer: 4711 });
  const outbox = { save: () => Promise.reject(new Error("An erasure saves no rows")) };

  const report = await f.erase({ outbox });
  assert.deepEqual(gapsOf(report), ["hidden the outbox"]);
  assert.equal((await f.find('"state":"cancelled"')).length, 1);
  assert.deepEqual(await f.find('"erasure"'), []);
});
