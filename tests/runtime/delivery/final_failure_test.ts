/**
 * Tests the handler option `onFinalFailure` (`runtime/delivery/final_failure.ts`).
 *
 * This _hook_ runs when a message has failed for good, before it is dead-lettered or dropped.
 * `broker.put(count)` adds messages whose data is `{ n: 0 }`, `{ n: 1 }` and so on.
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
    test(`${name}, deadLetter ${deadLetter}: onFinalFailure gets the original data, and finishes before the message is settled`, () =>
      withBroker(broker, { maxAttempts: 1, deadLetter }, async ({ bq, broker, clock, start }) => {
        const calls: unknown[] = [];
        const changeDataAndFail = (data: unknown) => {
          Object(data).n = "changed";
          return fail();
        };
        bq.handle(URN, changeDataAndFail, {
          async onFinalFailure(error, { data, attempt }) {
            await clock.sleep(1_000);
            calls.push({ error: String(error), data, attempt, settled: broker.settled.length });
          },
        });
        broker.put(1);
        await start();
        await clock.advance(1_000);
        assert.deepEqual(calls, [{ error: "Error: no", data: { n: 0 }, attempt: 1, settled: 0 }]);
        assert.equal(broker.settled.length, 1);
      }));
  }
}

test("onFinalFailure runs once for each kind of final failure, and not for a retry", () =>
  withClient({ maxAttempts: 2, deadLetter: true, concurrency: 5 }, async ({ bq, clock, seen }) => {
    const hookCalls: string[] = [];
    const options = {
      timeoutMs: 100,
      onFinalFailure: (error: unknown, { urn, signal }: { urn: string; signal: AbortSignal }) =>
        hookCalls.push(`${urn} ${Object(error).name}${signal.aborted ? " aborted" : ""}`),
    };
    bq.handle("last", fail, options);
    bq.handle("final", () => Promise.reject(new NonRetriableError("no")), options);
    bq.handle("slow", () => clock.sleep(150), options);
    bq.handle(defineMessage("invalid", z.object({ id: z.number() })), () => {}, options);
    bq.handle("recovers", (_, { attempt }) => attempt > 1 ? undefined : fail(), options);
    bq.handleBatch("batch", fail, options);
    for (const urn of ["last", "final", "slow", "invalid", "recovers", "batch", "batch"]) {
      await bq.publish(urn, {});
    }
    void bq.run();
    await clock.advance(1_000);
    assert.deepEqual(hookCalls.sort(), [
      "batch Error",
      "batch Error",
      "final NonRetriableError",
      "invalid InvalidPayloadError",
      "last Error",
      "slow HandlerTimeoutError",
    ]);
    assert.equal(seen.of("deadLettered").length, 6);
  }));

test("a hook that hangs or throws keeps its slot, causes a warning, and does not prevent the dead letter", () =>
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
      // The first hook occupies the only slot until its timeout of 30 s. Then the second throws.
      await clock.advance(30_000);
      const warnings = seen.of("warning").filter(({ code }) => code === "hookFailed");
      assert.match(warnings.map(({ message }) => message).join(), /30000 ms.*broken/);
      assert.deepEqual(
        broker.settled.map(({ settlement: { kind }, atMs }) => ({ kind, atMs })),
        Array(2).fill({ kind: "deadLetter", atMs: 30_000 }),
      );
    },
  ));

test("a DependencyError from the hook reruns the hook, but not the batch handler", () =>
  withBroker(traits.SQS, { maxAttempts: 1 }, async ({ bq, broker, clock, start }) => {
    const calls = { handler: 0, hook: 0 };
    const handler = () => {
      calls.handler++;
      return fail();
    };
    bq.handleBatch(URN, handler, {
      onFinalFailure() {
        calls.hook++;
        return calls.hook > 3 ? undefined : Promise.reject(new DependencyError("down"));
      },
    });
    broker.put(1);
    await start();
    await clock.advance(5_000);
    assert.deepEqual(calls, { handler: 1, hook: 4 });
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement.kind), ["deadLetter"]);
  }));

test("rerunning a hook after a DependencyError does not count towards the rate limit", () => {
  const options = { maxAttempts: 1, rateLimit: { max: 2, perMs: 60_000 } };
  return withBroker(traits.REDIS, options, async ({ bq, broker, clock, seen, start }) => {
    const calls = { handler: 0, hook: 0 };
    const failFirstCall = () => {
      calls.handler++;
      return calls.handler > 1 ? undefined : fail();
    };
    bq.handle(URN, failFirstCall, {
      onFinalFailure() {
        calls.hook++;
        return calls.hook > 3 ? undefined : Promise.reject(new DependencyError("down"));
      },
    });
    broker.put(1);
    await start();
    await clock.advance(5_000);

    // The limit allows two starts a minute, so this message runs only if the hook has used none.
    broker.put(1);
    await clock.advance(5_000);
    assert.deepEqual(calls, { handler: 2, hook: 4 });
    assert.equal(seen.of("deadLettered").length, 1);
  });
});

test("a batch handler that throws after its timeout is not called again while the hooks run", () =>
  withBroker(traits.REDIS, { maxAttempts: 1 }, async ({ bq, broker, clock, start }) => {
    let calls = 0;
    const failLate = () => {
      calls++;
      return clock.sleep(200).then(fail);
    };
    bq.handleBatch(URN, failLate, {
      timeoutMs: 100,
      onFinalFailure: () => clock.sleep(1_000),
    });
    broker.put(2);
    await start();
    await clock.advance(2_000);
    assert.deepEqual({ calls, settled: broker.settled.length }, { calls: 1, settled: 2 });
  }));

test("onFinalFailure runs for a message that is pushed through receiveMessages()", () =>
  withClient({ maxAttempts: 1 }, async ({ bq }) => {
    let hooks = 0;
    bq.handle(URN, fail, { onFinalFailure: () => hooks++ });
    await receiveMessages(bq, [{ body: DEFAULT_BODY }]);
    assert.equal(hooks, 1);
  }));
