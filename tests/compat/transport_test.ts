/**
 * Tests the adapter between the deprecated and current transport interfaces
 * (`internal/compat/transport.ts`).
 *
 * A user's wrapper with the deprecated interface surrounds one of this library's transports, which
 * exercises both directions of the adapter. The old names are deliberate: `intake` for `receiving`,
 * and `lanes` for `maxConcurrentReceives`.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory, MemoryStore, type Subscription, type Transport } from "@bq/core";
import { testTransport } from "@bq/core/testing";
import type * as kit from "@bq/core/transport";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";

/** Wraps `inner` using only the interface of release 0.1.0. */
function wrapper(inner: kit.Transport, change: Partial<Subscription> = {}): Transport {
  const { brokerCount: _, ...policy } = inner.policy;
  return {
    name: "wrapper",
    capabilities: inner.capabilities,
    policy: { ...policy, writeFailed: { kind: "return", holdMs: 0 } },
    open: (context, options) => inner.open(context, options),
    publish: (queue, messages, options) => inner.publish(queue, messages, options),
    peek: (queue, options) => inner.peek!(queue, options),
    size: (queue) => inner.size!(queue),
    async subscribe(queue, { prefetch, intake, lost, snapshot }) {
      const options = { prefetch, intake, lost, snapshot } as unknown as kit.SubscribeOptions;
      const subscription = await inner.subscribe(queue, options) as unknown as Subscription;
      return {
        lanes: subscription.lanes,
        receive: (max, waitMs) => subscription.receive(max, waitMs),
        settle: async (delivery, verdict) => await subscription.settle(delivery, verdict),
        extend: (delivery) => subscription.extend!(delivery),
        close: (options) => subscription.close(options),
        ...change,
      } satisfies Subscription;
    },
    close: (options) => inner.close(options),
    [Symbol.asyncDispose]: () => inner.close(),
  };
}

testTransport(test, "a wrapper written for 0.1.0", () => {
  const store = new MemoryStore();
  return {
    transport: (options) => wrapper(memory({ store, ...options })),
    queue: () => crypto.randomUUID(),
  };
});

test("run() rejects with a fatal error if a subscription has neither lanes nor maxConcurrentReceives", async () => {
  const transport = wrapper(memory(), { lanes: undefined as never });
  const bq = new BabelQueue(transport, { onEvent: () => {} });
  assert.equal(bq.transport, transport);
  await assert.rejects(bq.run(), { fatal: true, message: /maxConcurrentReceives undefined/ });
  await bq.close();
});

for (const name of ["intake", "receiving"]) {
  test(`aborting the '${name}' signal makes a pending receive() on memory() return no messages`, async () => {
    const bq = new BabelQueue(memory());
    await bq.connect();
    const never = new AbortController().signal;
    const stop = new AbortController();
    const options = {
      prefetch: 1,
      intake: never,
      receiving: never,
      [name]: stop.signal,
      lost() {},
    };
    const receive = (await bq.transport.subscribe("q", options)).receive(1, 3_600_000);
    stop.abort();
    assert.deepEqual(await receive, []);
    await bq.close();
  });
}
