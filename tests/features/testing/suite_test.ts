/**
 * Tests that the transport suite (`features/testing/suite/`) fails for broken transports.
 *
 * Each case adds one defect, a _breakage_, to the memory transport. The suite's test with the title
 * in `caughtBy` must fail with the defect, and pass without it.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import {
  type Delivery,
  type Outgoing,
  settleEach,
  type Settlement,
  type Subscription,
  type Transport,
} from "@bq/core/transport";
import { memory, MemoryStore } from "@bq/core";
import { reemit } from "../../../core/splice.ts";
import { type SuiteFeatures, testTransport } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

/** The defect of a broken transport. */
interface Breakage {
  readonly publish?: (
    transport: Transport,
    queue: string,
    messages: readonly Outgoing[],
  ) => unknown;
  readonly receive?: (subscription: Subscription, max: number) => Promise<readonly Delivery[]>;
  readonly settle?: (
    subscription: Subscription,
    delivery: Delivery,
    settlement: Settlement,
    transport: Transport,
  ) => Promise<"settled" | "expired">;
  readonly extend?: (subscription: Subscription, delivery: Delivery) => Promise<number | null>;
  readonly deliver?: (delivery: Delivery) => object;
  readonly snapshot?: false;
  /** The suite's settings for the broken transport only. */
  readonly features?: SuiteFeatures;
  /** Members that replace the transport's own. */
  readonly members?: (transport: Transport) => Partial<Transport>;
}

function withBreakage(inner: Transport, breakage: Breakage): Transport {
  return {
    name: inner.name,
    capabilities: inner.capabilities,
    policy: inner.policy,
    open: (context) => inner.open(context),
    async publish(queue, messages) {
      if (!breakage.publish) return await inner.publish(queue, messages);
      await breakage.publish(inner, queue, messages);
      return messages.map(() => ({ status: "confirmed" }));
    },
    async subscribe(queue, options) {
      const snapshot = breakage.snapshot ?? options.snapshot ?? false;
      const subscription = await inner.subscribe(queue, { ...options, snapshot });
      const originals = new WeakMap<Delivery, Delivery>();
      const original = (delivery: Delivery): Delivery => originals.get(delivery) ?? delivery;
      return {
        maxConcurrentReceives: 1,
        async receive(max, waitMs) {
          const deliveries = breakage.receive
            ? await breakage.receive(subscription, max)
            : await subscription.receive(max, waitMs);
          if (!breakage.deliver) return deliveries;
          return deliveries.map((delivery) => {
            const changed = breakage.deliver!(delivery) as Delivery;
            originals.set(changed, delivery);
            return changed;
          });
        },
        settle: (batch) =>
          settleEach(batch, (delivery, settlement) => {
            const { settle = settleOne } = breakage;
            return settle(subscription, original(delivery), settlement, inner);
          }),
        extend: (delivery) =>
          breakage.extend
            ? breakage.extend(subscription, original(delivery))
            : subscription.extend!(original(delivery)),
        close: () => subscription.close(),
      };
    },
    size: (queue) => inner.size!(queue),
    peek: (queue) => inner.peek!(queue),
    close: () => inner.close(),
    [Symbol.asyncDispose]: () => inner.close(),
    ...breakage.members?.(inner),
  };
}

/** The tests of the suite, by title. */
function collectSuiteTests(
  breakage: Breakage,
  features: SuiteFeatures = {},
): Map<string, () => Promise<void>> {
  const tests = new Map<string, () => Promise<void>>();
  testTransport((name, fn) => tests.set(name.replace("broken: ", ""), fn), "broken", () => {
    const store = new MemoryStore();
    let queues = 0;
    return {
      transport: (options) => withBreakage(memory({ store, ...options }), breakage),
      queue: () => `queue-${queues++}`,
    };
  }, { clockMs: 20, quietMs: 20, leaseMs: 2_000, ...features });
  return tests;
}

const reserializedBody = ({ body }: Outgoing): Uint8Array => {
  const json = text(body);
  return bytes(JSON.stringify(JSON.parse(json)));
};

const bodyWithOneAttempt = ({ body }: Delivery): Uint8Array => reemit(body, { attempts: 1 });

const BREAKAGES: readonly { what: string; caughtBy: string; breakage: Breakage }[] = [
  {
    what: "parses and re-serializes bodies",
    caughtBy: "a body arrives byte for byte",
    breakage: {
      publish: (transport, queue, messages) =>
        transport.publish(
          queue,
          messages.map((each) => ({ ...each, body: reserializedBody(each) })),
        ),
    },
  },
  {
    what: "accepts open() after close()",
    caughtBy: "a closed transport does not open again",
    breakage: {
      members: (transport) => ({ open: (context) => transport.open(context).catch(() => {}) }),
    },
  },
  {
    what: "resolves a second close() before the first",
    caughtBy: "a second close() waits for the first",
    breakage: {
      members(transport) {
        const thirdCall = Promise.withResolvers<void>();
        let calls = 0;
        return {
          async close() {
            calls++;
            if (calls === 3) thirdCall.resolve();
            if (calls > 1) return;
            await transport.close();
            // If a second call came meanwhile, keep the first pending until a third call.
            if (calls > 1) await thirdCall.promise;
          },
        };
      },
    },
  },
  {
    what: "reports a sent message as failed",
    caughtBy: "a publish that is aborted midway has true outcomes",
    breakage: {
      members: (transport) => ({
        publish: async (queue, messages) =>
          (await transport.publish(queue, messages))
            .map(() => ({ status: "failed", error: new Error("its time is over") })),
      }),
    },
  },
  {
    what: "reverses the order of a batch",
    caughtBy: "the order of publishing is kept as far as the transport says",
    breakage: {
      publish: (transport, queue, messages) => transport.publish(queue, messages.toReversed()),
    },
  },
  {
    what: "publishes twice",
    caughtBy: "publishes at the same time are all confirmed and all arrive",
    breakage: {
      publish: (transport, queue, [first]) => transport.publish(queue, [first!, first!]),
    },
  },
  {
    what: "ignores delays",
    caughtBy:
      "a delayed message comes in its time, or is refused where publishes cannot be delayed",
    breakage: {
      publish: (transport, queue, messages) =>
        transport.publish(queue, messages.map(({ delayMs: _, ...rest }) => rest)),
    },
  },
  {
    what: "drops headers",
    caughtBy: "headers travel beside the body, or are dropped where there is no place",
    breakage: {
      publish: (transport, queue, messages) =>
        transport.publish(queue, messages.map(({ headers: _, ...rest }) => rest)),
    },
  },
  {
    what: "ignores a message's 'from'",
    caughtBy: "a message that goes on from another broker keeps its headers, under its own",
    breakage: {
      publish: (transport, queue, messages) =>
        transport.publish(queue, messages.map(({ from: _, ...rest }) => rest)),
    },
  },
  {
    what: "receives more messages than requested",
    caughtBy: "receive() never gives more than it was asked for",
    breakage: {
      receive: (subscription, max) => subscription.receive(max + 1, 500),
    },
  },
  {
    what: "reports a repeated settle() as settled",
    caughtBy: "a second settle says expired and touches nothing",
    breakage: {
      settle: (subscription, delivery, settlement) =>
        settleOne(subscription, delivery, settlement).then(() => "settled" as const),
    },
  },
  {
    what: "resolves settle() after close()",
    caughtBy: "settle() after close() rejects",
    breakage: {
      settle: (subscription, delivery, settlement) =>
        settleOne(subscription, delivery, settlement).catch(() => "expired" as const),
    },
  },
  {
    what: "retries without the delay",
    caughtBy: "the wait before a retry passes",
    breakage: {
      // The suite then asks for a delay of minutes, so a stall cannot pass for that delay.
      features: { clockMs: 60_000 },
      settle: (subscription, delivery, settlement) =>
        settleOne(
          subscription,
          delivery,
          settlement.kind === "retry" ? { ...settlement, delayMs: 0 } : settlement,
        ),
    },
  },
  {
    what: "dead-letters a message and keeps the original",
    caughtBy: "a record is on the dead-letter queue and the original is gone",
    breakage: {
      settle: async (subscription, delivery, settlement, transport) => {
        if (settlement.kind !== "deadLetter") {
          return await settleOne(subscription, delivery, settlement);
        }
        await transport.publish(settlement.queue, [{ body: settlement.record }]);
        return "settled";
      },
    },
  },
  {
    what: "copies the replay marker into dead-letter records",
    caughtBy: "headers, but not the replay marker, go into the dead-letter record",
    breakage: {
      settle: async (subscription, delivery, settlement, transport) => {
        if (settlement.kind !== "deadLetter") {
          return await settleOne(subscription, delivery, settlement);
        }
        await transport.publish(settlement.queue, [{ body: settlement.record, from: delivery }]);
        return await settleOne(subscription, delivery, { kind: "ack" });
      },
    },
  },
  {
    what: "counts deliveries that did not happen",
    caughtBy: "a failing message gets its deliveries, counted 1, 2, 3, and no more",
    breakage: { deliver: (delivery) => ({ ...delivery, counting: { floor: 1 } }) },
  },
  {
    what: "omits leaseUntilMs",
    caughtBy: "a delivery says when its lease ends, where there are leases",
    breakage: {
      deliver: ({ leaseUntilMs: _, ...rest }) => rest,
    },
  },
  {
    what: "gives headers a prototype",
    caughtBy:
      "a delivery carries headers without a prototype, and a count only where the broker counts",
    breakage: { deliver: (delivery) => ({ ...delivery, headers: { ...delivery.headers } }) },
  },
  {
    what: "reports a schemaVersion without a version gate",
    caughtBy: "a delivery has a native version only where there is a gate",
    breakage: { deliver: (delivery) => ({ ...delivery, schemaVersion: "1" }) },
  },
  {
    what: "re-encodes poison records",
    caughtBy: "poison is kept whole in a record",
    breakage: {
      settle: (subscription, delivery, settlement) =>
        settleOne(
          subscription,
          delivery,
          settlement.kind === "deadLetter"
            ? { ...settlement, record: reserializedBody({ body: settlement.record }) }
            : settlement,
        ),
    },
  },
  {
    what: "counts a release as an attempt",
    caughtBy: "an unknown URN under 'release' is handled by the worker that knows it",
    breakage: {
      settle: (subscription, delivery, settlement) =>
        settleOne(
          subscription,
          delivery,
          settlement.kind === "release"
            ? {
              kind: "retry",
              body: bodyWithOneAttempt(delivery),
              attempts: 1,
              delayMs: settlement.delayMs,
            }
            : settlement,
        ),
    },
  },
  {
    what: "redelivers an acknowledged message",
    caughtBy: "two workers share a queue, and no message is handled twice",
    breakage: {
      settle: (subscription, delivery, settlement) =>
        settleOne(
          subscription,
          delivery,
          settlement.kind === "ack" ? { kind: "release", delayMs: 0 } : settlement,
        ),
    },
  },
  {
    what: "reports a new expiry without extending the lease",
    caughtBy: "a handler that takes longer than the lease keeps its message",
    breakage: { extend: () => Promise.resolve(Date.now() + 60_000) },
  },
  {
    what: "counts a return at shutdown as an attempt",
    caughtBy: "past the deadline a message is returned unchanged, and the late result is ignored",
    breakage: {
      settle: (subscription, delivery, settlement) =>
        settleOne(
          subscription,
          delivery,
          settlement.kind === "return"
            ? { kind: "retry", body: bodyWithOneAttempt(delivery), attempts: 1, delayMs: 0 }
            : settlement,
        ),
    },
  },
  {
    what: "ignores the snapshot option",
    caughtBy: "a snapshot ends with what was there, whatever is published meanwhile",
    breakage: { snapshot: false },
  },
];

for (const { what, caughtBy, breakage } of BREAKAGES) {
  test(`the suite fails for a transport that ${what}`, async () => {
    const runWithDefect = collectSuiteTests(breakage, breakage.features).get(caughtBy);
    assert.ok(runWithDefect, `the suite has no test '${caughtBy}'`);
    await assert.rejects(runWithDefect(), { name: "SuiteError" });

    const runWithoutDefect = collectSuiteTests({}).get(caughtBy)!;
    await runWithoutDefect();
  });
}

test("testTransport() registers additional tests for the features that a harness declares", () => {
  const plain = collectSuiteTests({});
  const all = collectSuiteTests({}, {
    failWrites: true,
    expireLease: true,
    restartBroker: true,
    versionGate: true,
  });
  assert.ok(all.size > plain.size, `${all.size} tests with the features, ${plain.size} without`);
  for (const title of plain.keys()) assert.ok(all.has(title), `the features removed '${title}'`);
});

test("testTransport() omits a test that is listed in 'skip'", () => {
  const plain = collectSuiteTests({});
  const title = "an acknowledged message is gone";
  assert.equal(collectSuiteTests({}, { skip: { [title]: "cannot be" } }).size, plain.size - 1);
});

test("testTransport() throws if 'skip' names an unknown test", () => {
  assert.throws(
    () => collectSuiteTests({}, { skip: { "no such test": "none" } }),
    /Cannot skip 'no such test' for transport 'broken': the suite has no such test/,
  );
});
