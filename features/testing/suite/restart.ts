/**
 * Transport suite tests in which the broker restarts while a worker is running.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { combineSignals } from "../../../transports/kit/mod.ts";
import { URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { type Client, eventually, type Fixture, simulateWork } from "./fixture.ts";

/** A restarted broker loads its queues before it serves them, so it gets a longer timeout. */
const RESTART_TIMEOUT_MS = 120_000;

/** Maximum time for which a handler keeps its message in flight while the broker restarts. */
const MAX_BLOCK_MS = 10_000;

async function publishUntilConfirmed(fixture: Fixture, { bq }: Client): Promise<string> {
  let id = "";
  await eventually(`a publish to '${fixture.queue}' is confirmed`, async () => {
    try {
      id = await bq.publish(URN, {}, { timeoutMs: 5_000 });
      return true;
    } catch {
      return false;
    }
  }, RESTART_TIMEOUT_MS);
  return id;
}

export const restartTests: readonly SuiteTest[] = [
  {
    title: "a worker goes on after the broker was restarted, and nothing confirmed is lost",
    needs: "restartBroker",
    async run(fixture) {
      // The restart may cause redeliveries, so this test checks for loss but not for duplicates.
      const client = fixture.createClient({ deadLetter: true, maxAttempts: 100 });
      const handledIds: Set<string> = new Set();
      client.bq.handle(URN, async (_, ctx) => {
        await simulateWork(20);
        handledIds.add(ctx.messageId);
      });
      const ids = await client.bq.publishMany(
        Array.from({ length: 20 }, (_, n) => ({ message: URN, data: { n }, key: `key-${n}` })),
      );
      const worker = fixture.startWorker(client, { concurrency: fixture.features.concurrency });
      await eventually("at least 3 messages are handled", () => handledIds.size >= 3);
      await fixture.harness.restartBroker?.();
      for (let n = 0; n < 5; n++) ids.push(await publishUntilConfirmed(fixture, client));
      const areAllHandled = (): boolean => ids.every((id) => handledIds.has(id));
      await eventually("every confirmed message is handled", areAllHandled, RESTART_TIMEOUT_MS);
      await worker.stop();
    },
  },
  {
    title: "a message that was in flight when the broker was restarted is not lost",
    needs: "restartBroker",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, maxAttempts: 100 });
      const unblock = new AbortController();
      let startedRuns = 0;
      client.bq.handle(URN, async (_, ctx) => {
        startedRuns++;
        if (startedRuns > 1) return;
        const { signal, end: removeAbortListeners } = combineSignals([unblock.signal, ctx.signal]);
        await systemClock.sleep(MAX_BLOCK_MS, signal).finally(removeAbortListeners);
        throw new Error("the broker went away meanwhile");
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await eventually("the handler starts", () => startedRuns === 1);
      await fixture.harness.restartBroker?.();
      unblock.abort();
      await client.events.waitFor("handled", { timeoutMs: RESTART_TIMEOUT_MS });
      await worker.stop();
    },
  },
];
