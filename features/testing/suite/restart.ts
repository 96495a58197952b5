/**
 * Suite: a broker that is restarted.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { firstOf } from "../../../transports/kit/mod.ts";
import { URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { type Client, eventually, type Fixture, simulateWork } from "./fixture.ts";

/** Timeout for a broker that restarts, in milliseconds: it loads its queues before it serves them. */
const RESTART_MS = 120_000;

/** Longest time that a handler holds its message while the broker restarts, in milliseconds. */
const HOLD_MS = 10_000;

/** Publishes until the broker confirms; gives the id of the copy that was confirmed. */
async function insist(fixture: Fixture, { bq }: Client): Promise<string> {
  let id = "";
  await eventually(`a publish to '${fixture.queue}' is confirmed`, async () => {
    try {
      id = await bq.publish(URN, {}, { timeoutMs: 5_000 });
      return true;
    } catch {
      return false;
    }
  }, RESTART_MS);
  return id;
}

export const restartTests: readonly SuiteTest[] = [
  {
    title: "a worker goes on after the broker was restarted, and nothing confirmed is lost",
    needs: "restartBroker",
    async run(fixture) {
      const client = fixture.client({ deadLetter: true, maxAttempts: 100 });
      const handled: Set<string> = new Set();
      client.bq.handle(URN, async (_, ctx) => {
        await simulateWork(20);
        handled.add(ctx.messageId);
      });
      const ids = await client.bq.publishMany(
        Array.from({ length: 20 }, (_, n) => ({ message: URN, data: { n }, key: `key-${n}` })),
      );
      const work = fixture.work(client, { concurrency: fixture.features.concurrency });
      await eventually("some are handled", () => handled.size >= 3);
      await fixture.harness.restartBroker?.();
      for (let n = 0; n < 5; n++) ids.push(await insist(fixture, client));
      const all = (): boolean => ids.every((id) => handled.has(id));
      await eventually("all are handled", all, RESTART_MS);
      await work.stop();
    },
  },
  {
    title: "a message that was in flight when the broker was restarted is not lost",
    needs: "restartBroker",
    async run(fixture) {
      const client = fixture.client({ deadLetter: true, maxAttempts: 100 });
      const goOn = new AbortController();
      let begun = 0;
      client.bq.handle(URN, async (_, ctx) => {
        begun++;
        if (begun > 1) return;
        const { signal, end } = firstOf([goOn.signal, ctx.signal]);
        await systemClock.sleep(HOLD_MS, signal).finally(end);
        throw new Error("the broker went away meanwhile");
      });
      await client.bq.publish(URN, {});
      const work = fixture.work(client);
      await eventually("the handler has begun", () => begun === 1);
      await fixture.harness.restartBroker?.();
      goOn.abort();
      await client.seen.waitFor("handled", { timeoutMs: RESTART_MS });
      await work.stop();
    },
  },
];
