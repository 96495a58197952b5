/**
 * Tests a worker on the memory transport (`transports/memory/`) against the rules in
 * `docs/contract/memory.md`, comparing exact message bodies.
 *
 * The workers use the default `maxAttempts` of 3. A _poison_ message is a body that is not a valid
 * envelope.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore, NonRetriableError } from "@bq/core";
import { fakeClock, inject, recorder } from "@bq/core/testing";
import { bodyText, bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Faults, faultyTransport } from "../../fixtures/faulty_transport.ts";

const URN = "urn:babel:shop:paid";
const ENVELOPE = `{"job":"${URN}","trace_id":"11111111-2222-4333-8444-555555555555",` +
  '"data":{"id":7,"tags":[]},"meta":{"id":"aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee",' +
  '"queue":"shop","lang":"go","schema_version":1,"created_at":1760000000123},"attempts":0}';

function envelopeWithAttempts(count: number): string {
  return ENVELOPE.replace('"attempts":0', `"attempts":${count}`);
}

test("a failed message is requeued at the tail with attempts + 1, and is dead-lettered at maxAttempts", async () => {
  const transport = memory();
  const clock = fakeClock(1_760_000_005_000);
  const bq = new BabelQueue(transport, {
    queue: "shop",
    deadLetter: true,
    clock,
    onEvent: recorder(),
  });
  bq.handle(URN, (data) => {
    if (data.id === 7) throw new RangeError("no stock");
  });
  await inject(bq, "shop", ENVELOPE);
  const other = ENVELOPE.replace('"id":7', '"id":8');
  await inject(bq, "shop", other);

  await bq.consume({ maxMessages: 1 });
  const waiting = await Array.fromAsync(transport.peek("shop"));
  assert.deepEqual(waiting.map(bodyText), [other, envelopeWithAttempts(1)]);

  await bq.consume({ waitMs: 0 });
  assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
  const [record] = await Array.fromAsync(transport.peek("shop.dlq"));
  assert.equal(
    bodyText(record!),
    envelopeWithAttempts(3).slice(0, -1) +
      ',"dead_letter":{"reason":"failed","error":"no stock","exception":"RangeError",' +
      '"failed_at":1760000005000,"original_queue":"shop","attempts":3,"lang":"node"}}',
  );
  await bq.close();
});

// Contract: M3, M4.
test("with deadLetter off, a poison message is retried with its body unchanged, and is dropped at maxAttempts", async () => {
  const transport = memory();
  const seen = recorder();
  const bq = new BabelQueue(transport, { queue: "shop", deadLetter: false, onEvent: seen });
  bq.handle(URN, () => assert.fail("poison reached a handler"));
  const body = bytes('{"job":"urn:babel:shop:paid","attempts":1.0}');
  await inject(bq, "shop", body);

  await bq.consume({ maxMessages: 1 });
  const [waiting] = await Array.fromAsync(transport.peek("shop"));
  assert.deepEqual(waiting!.body, body);

  const counts = await bq.consume({ waitMs: 0 });
  assert.deepEqual(seen.of("poison").map(({ attempt }) => attempt), [1, 2, 3]);
  assert.equal(counts.dropped, 1);
  assert.equal(seen.of("dropped")[0]!.reason, "poison");
  assert.deepEqual(await transport.size("shop"), { ready: 0, delayed: 0, inFlight: 0 });
  assert.deepEqual(await transport.size("shop.dlq"), { ready: 0, delayed: 0, inFlight: 0 });
  await bq.close();
});

// Contract: C180, M4.
test("if a dead letter cannot be written, the worker requeues the message and reports 'writeFailed'", async () => {
  const store = new MemoryStore();
  const faults: Faults = { writesFail: true, aheadMs: 0 };
  const seen = recorder();
  const bq = new BabelQueue(faultyTransport(memory({ store }), faults), {
    queue: "shop",
    deadLetter: true,
    onEvent: seen,
  });
  let calls = 0;
  bq.handle(URN, () => {
    calls++;
    throw new NonRetriableError("no stock");
  });
  await inject(bq, "shop", ENVELOPE);
  await bq.consume({ maxMessages: 1 });
  assert.equal(calls, 1);
  assert.equal(seen.of("writeFailed").length, 1);
  assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["writeFailed"]);
  const [waiting] = await Array.fromAsync(bq.transport.peek!("shop"));
  assert.equal(bodyText(waiting!), ENVELOPE);

  faults.writesFail = false;
  assert.equal((await bq.consume({ waitMs: 0 })).deadLettered, 1);
  await bq.close();
});
