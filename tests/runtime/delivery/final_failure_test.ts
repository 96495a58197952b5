/**
 * Tests the handler option `onFinalFailure`.
 *
 * @module
 * @level unit
 * @portable long
 */

import { defineMessage, DependencyError, NonRetriableError } from "@bq/core";
import { receiveMessages } from "@bq/core/webhook";
import assert from "node:assert/strict";
import { z } from "zod";
import { DEFAULT_BODY, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import * as traits from "../traits/brokers.ts";
import { withBroker } from "../traits/fixture.ts";

const fail = () => Promise.reject(new Error("no"));

for (const [name, broker] of Object.entries(traits)) {
  for (const deadLetter of [true, false]) {
    test(`${name}, deadLetter ${deadLetter}: the hook ends before the message does`, () =>
      withBroker(broker, { maxAttempts: 1, deadLetter }, async ({ bq, broker, clock, start }) => {
        const calls: unknown[] = [];
        bq.handle(URN, (data) => (Object(data).n = "changed", fail()), {
          async onFinalFailure(error, { data, attempt }) {
            await clock.sleep(1_000);
            calls.push({ error: String(error), data, attempt, settled: broker.settled.length });
          },
        });
        broker.put(1);
        await start();
        await clock.advance(1_000);
        assert.deepEqual({ calls, settled: broker.settled.length }, {
          calls: [{ error: "Error: no", data: { n: 0 }, attempt: 1, settled: 0 }],
          settled: 1,
        });
      }));
  }
}

test("the hook hears of each cause once, and not of a retry", () =>
  withClient({ maxAttempts: 2, deadLetter: true, concurrency: 5 }, async ({ bq, clock, seen }) => {
    const heard: string[] = [];
    const options = {
      timeoutMs: 100,
      onFinalFailure: (error: unknown, { urn, signal }: { urn: string; signal: AbortSignal }) =>
        heard.push(`${urn} ${Object(error).name}${signal.aborted ? " aborted" : ""}`),
    };
    bq.handle("last", fail, options);
    bq.handle("final", () => Promise.reject(new NonRetriableError("no")), options);
    bq.handle("slow", () => clock.sleep(150), options);
    bq.handle(defineMessage("invalid", z.object({ id: z.number() })), () => {}, options);
    bq.handle("recovers", (_, { attempt }) => attempt > 1 || fail(), options);
    bq.handleBatch("batch", fail, options);
    for (const urn of ["last", "final", "slow", "invalid", "recovers", "batch", "batch"]) {
      await bq.publish(urn, {});
    }
    void bq.run();
    await clock.advance(1_000);
    assert.deepEqual({ heard: heard.sort(), dead: seen.of("deadLettered").length }, {
      heard: [
        "batch Error",
        "batch Error",
        "final NonRetriableError",
        "invalid InvalidPayloadError",
        "last Error",
        "slow HandlerTimeoutError",
      ],
      dead: 6,
    });
  }));

test("a hook that throws or hangs is a warning, keeps its slot, and stops no dead letter", () =>
  withBroker(
    traits.REDIS,
    { maxAttempts: 1, prefetch: 1 },
    async ({ bq, broker, clock, start, seen }) => {
      bq.handle(URN, fail, {
        onFinalFailure: (_, { data, signal }) =>
          Object(data).n === 0 ? clock.sleep(1e6, signal) : Promise.reject(new Error("broken")),
      });
      broker.put(2);
      await start();
      await clock.advance(30_000);
      const warnings = seen.of("warning").filter(({ code }) => code === "hookFailed");
      assert.match(warnings.map(({ message }) => message).join(), /30000 ms.*broken/);
      assert.deepEqual(
        broker.settled.map(({ settlement: { kind }, atMs }) => ({ kind, atMs })),
        Array(2).fill({ kind: "deadLetter", atMs: 30_000 }),
      );
    },
  ));

test("a DependencyError repeats the hook, and not the handler or its batch", () =>
  withBroker(traits.SQS, { maxAttempts: 1 }, async ({ bq, broker, clock, start }) => {
    const calls = { handler: 0, hook: 0 };
    bq.handleBatch(URN, () => (calls.handler++, fail()), {
      onFinalFailure: () => ++calls.hook > 3 || Promise.reject(new DependencyError("down")),
    });
    broker.put(1);
    await start();
    await clock.advance(5_000);
    assert.deepEqual(
      { ...calls, settled: broker.settled.map(({ settlement }) => settlement.kind) },
      {
        handler: 1,
        hook: 4,
        settled: ["deadLetter"],
      },
    );
  }));

test("a hook that runs again after a DependencyError does not count under the rate limit", () => {
  const options = { maxAttempts: 1, rateLimit: { max: 2, perMs: 60_000 } };
  return withBroker(traits.REDIS, options, async ({ bq, broker, clock, seen, start }) => {
    const calls = { handler: 0, hook: 0 };
    bq.handle(URN, () => ++calls.handler > 1 || fail(), {
      onFinalFailure: () => ++calls.hook > 3 || Promise.reject(new DependencyError("down")),
    });
    broker.put(1);
    await start();
    await clock.advance(5_000);
    broker.put(1);
    await clock.advance(5_000);
    assert.deepEqual({ ...calls, dead: seen.of("deadLettered").length }, {
      handler: 2,
      hook: 4,
      dead: 1,
    });
  });
});

test("a batch that throws after its timeout does not run again beside the hooks", () =>
  withBroker(traits.REDIS, { maxAttempts: 1 }, async ({ bq, broker, clock, start }) => {
    let calls = 0;
    bq.handleBatch(URN, () => (calls++, clock.sleep(200).then(fail)), {
      timeoutMs: 100,
      onFinalFailure: () => clock.sleep(1_000),
    });
    broker.put(2);
    await start();
    await clock.advance(2_000);
    assert.deepEqual({ calls, settled: broker.settled.length }, { calls: 1, settled: 2 });
  }));

test("the hook runs for a pushed message", () =>
  withClient({ maxAttempts: 1 }, async ({ bq }) => {
    let hooks = 0;
    bq.handle(URN, fail, { onFinalFailure: () => hooks++ });
    await receiveMessages(bq, [{ body: DEFAULT_BODY }]);
    assert.equal(hooks, 1);
  }));
