/**
 * Tests what counts as a duplicate (`features/idempotency/identity.ts`).
 *
 * A _mark_ records that an id was handled, and names its _consumer_: the URN, queue and group.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type HandlerContext, memory } from "@bq/core";
import { idempotent, InMemoryStore, wrap } from "@bq/core/idempotency";
import { test } from "../../fixtures/harness.ts";
import { storesOfFile } from "./stores.ts";

const PAID = "urn:babel:orders:paid";
const RECEIPT = "urn:babel:receipts:send";
/** Redis starts batching its writes after 32 marks, so this covers both ways to write them. */
const COUNT = 50;

const openClients: BabelQueue[] = [];

/** Defines a test, and closes the clients that it has created. */
function testWithClients(title: string, run: () => Promise<void>): void {
  test(
    title,
    () => run().finally(() => Promise.all(openClients.splice(0).map((bq) => bq.close()))),
  );
}

/** Creates a client, and a function that delivers the same `COUNT` ids on every call. */
function setUp(group?: string) {
  const transport = memory();
  if (group) Object.assign(transport, { forCompanion: { copyFor: () => group } });
  const bq = new BabelQueue(transport, {
    deadLetter: true,
    maxAttempts: 1,
    concurrency: 10,
    onEvent() {},
  });
  openClients.push(bq);
  let runs = 0;
  bq.handle(PAID, () => void runs++).handle(RECEIPT, () => void runs++);
  async function deliver(urn: string, queue: string): Promise<{ runs: number; dead: number }> {
    runs = 0;
    for (let n = 0; n < COUNT; n++) await bq.publish(urn, {}, { queue, messageId: `event-${n}` });
    const { deadLettered } = await bq.consume({ queue, waitMs: 0 });
    return { runs, dead: deadLettered };
  }
  return { bq, deliver };
}

const RAN = { runs: COUNT, dead: 0 };
const SKIPPED = { runs: 0, dead: 0 };
const DEAD = { runs: 0, dead: COUNT };

async function firstDeadLetter(bq: BabelQueue, queue: string): Promise<string> {
  const [letter] = await Array.fromAsync(bq.peek(`${queue}.dlq`, { max: 1 }));
  return new TextDecoder().decode(letter!.body);
}

for (const { name, ignore, open } of await storesOfFile()) {
  test(`${name}: another queue's or URN's mark dead-letters a message`, async () => {
    const { store, close } = await open();
    const { bq, deliver } = setUp();
    try {
      bq.use(idempotent(store));
      assert.deepEqual(await deliver(PAID, "billing"), RAN);
      assert.deepEqual(await deliver(PAID, "shipping"), DEAD);
      assert.deepEqual(await deliver(RECEIPT, "billing"), DEAD);
      assert.deepEqual(await deliver(PAID, "billing"), SKIPPED);
      assert.match(await firstDeadLetter(bq, "shipping"), /its own store.*option 'key'/);
      assert.equal(await store.seen("event-0"), true);
    } finally {
      await bq.close();
      await close();
    }
  }, { ignore });
}

testWithClients("another consumer group's mark dead-letters a message", async () => {
  const store = new InMemoryStore();
  const [billing, shipping] = [setUp("billing"), setUp("shipping")];
  billing.bq.use(idempotent(store));
  shipping.bq.use(idempotent(store));
  assert.deepEqual(await billing.deliver(PAID, "orders"), RAN);
  assert.deepEqual(await shipping.deliver(PAID, "orders"), DEAD);
});

testWithClients("a mark without a consumer counts for every queue", async () => {
  const store = new InMemoryStore();
  for (let n = 0; n < COUNT; n++) store.remember(`event-${n}`);
  const { bq, deliver } = setUp();
  bq.use(idempotent(store));
  assert.deepEqual(await deliver(PAID, "billing"), SKIPPED);
});

for (
  const { what, key, expected } of [
    { what: "the id skips", key: (ctx: HandlerContext) => ctx.messageId, expected: SKIPPED },
    {
      what: "the queue and the id runs",
      key: (ctx: HandlerContext) => `${ctx.queue} ${ctx.messageId}`,
      expected: RAN,
    },
    { what: "only a space fails", key: () => " ", expected: DEAD },
  ]
) {
  testWithClients(`a key of ${what} a message that another queue has marked`, async () => {
    const store = new InMemoryStore();
    const [plain, keyed] = [setUp(), setUp()];
    plain.bq.use(idempotent(store));
    keyed.bq.use(idempotent(store, { key }));
    await plain.deliver(PAID, "billing");
    assert.deepEqual(await keyed.deliver(PAID, "shipping"), expected);
    if (expected === RAN) assert.deepEqual(await keyed.deliver(PAID, "shipping"), SKIPPED);
  });
}

testWithClients(
  "wrap() as a worker's handler fails the message, and names the plugin",
  async () => {
    const bq = new BabelQueue(memory(), { deadLetter: true, maxAttempts: 1, onEvent() {} });
    openClients.push(bq);
    let runs = 0;
    bq.handle(PAID, wrap(new InMemoryStore(), () => runs++) as never);
    await bq.publish(PAID, {});
    await bq.consume({ waitMs: 0 });
    assert.equal(runs, 0);
    assert.match(
      await firstDeadLetter(bq, "default"),
      /Cannot deduplicate with 'wrap'.*idempotent/,
    );
  },
);
