/**
 * Transport suite tests for concurrency: parallel handlers, competing workers, and no loss or
 * duplication under load.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { equal } from "./assert.ts";
import { text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import {
  type Client,
  eventually,
  type Fixture,
  simulateWork,
  TIMEOUT_MS,
  waitForCount,
} from "./fixture.ts";
import { settleOne } from "../settle_one.ts";

async function publishWithDistinctKeys({ bq }: Client, count: number): Promise<string[]> {
  const items = Array.from({ length: count }, (_, n) => ({
    message: URN,
    data: { n },
    key: `key-${n}`,
  }));
  return await bq.publishMany(items);
}

/** Returns a pseudo-random number from 0 to 99 that is always the same for an id and an attempt. */
function rollPercent(id: string, attempt: number): number {
  let hash = attempt * 40_503;
  for (const character of id) hash = (hash * 31 + character.charCodeAt(0)) % 65_521;
  return hash % 100;
}

async function receiveAndAckIds(
  fixture: Fixture,
  queues: readonly string[],
  count: number,
): Promise<string[]> {
  const ids: string[] = [];
  const readers = await Promise.all(queues.map((queue) => fixture.subscribe(queue)));
  await waitForCount(
    "unhandled messages are received from the queue or its dead-letter queue",
    count,
    async () => {
      for (const { subscription } of readers) {
        // A broker that preserves order delivers only a few messages at a time, so keep receiving.
        while (true) {
          const deliveries = await subscription.receive(50, 50);
          if (deliveries.length === 0) break;
          for (const delivery of deliveries) {
            ids.push(JSON.parse(text(delivery.body)).meta.id);
            await settleOne(subscription, delivery, { kind: "ack" });
          }
          if (ids.length >= count) return ids.length;
        }
      }
      return ids.length;
    },
  );
  for (const { subscription } of readers) await subscription.close();
  return ids;
}

export const concurrencyTests: readonly SuiteTest[] = [
  {
    title: "a worker has as many running handlers as configured, and never more",
    async run(fixture) {
      const { concurrency } = fixture.features;
      const client = fixture.createClient({ deadLetter: true });
      let runningCount = 0;
      let peakRunning = 0;
      const allStarted = new AbortController();
      client.bq.handle(URN, async () => {
        runningCount++;
        peakRunning = Math.max(peakRunning, runningCount);
        if (runningCount === concurrency) allStarted.abort();
        // Block until `concurrency` handlers are running, so that timing cannot affect the peak.
        await systemClock.sleep(TIMEOUT_MS, allStarted.signal);
        await simulateWork(20);
        runningCount--;
      });
      const count = 8 * concurrency;
      await publishWithDistinctKeys(client, count);
      const worker = fixture.startWorker(client, { concurrency });
      await waitForCount("messages are handled", count, () => client.events.of("handled").length);
      await worker.stop();
      equal(peakRunning, concurrency, "the peak number of concurrent handlers");
    },
  },
  {
    title: "two workers share a queue, and no message is handled twice",
    async run(fixture) {
      const count = 60;
      const workerAndIdPairs: [string, string][] = [];
      const clients = ["first", "second"].map((name) => {
        const client = fixture.createClient({ deadLetter: true });
        client.bq.handle(URN, async (_, ctx) => {
          workerAndIdPairs.push([name, ctx.messageId]);
          await simulateWork(5);
        });
        return client;
      });
      const workers = clients.map((client) => fixture.startWorker(client));
      await eventually(
        "both workers start polling",
        () => clients.every(({ bq }) => bq.health().queues[0]?.lastPollAtMs != null),
      );
      const ids = await publishWithDistinctKeys(fixture.createClient(), count);
      await waitForCount("messages are handled", count, () => workerAndIdPairs.length);
      for (const worker of workers) await worker.stop();
      equal(
        workerAndIdPairs.map(([, id]) => id).sort(),
        ids.sort(),
        "the ids of the handled messages",
      );
      await fixture.expectEmpty();
    },
  },
  {
    title: "of 500 messages with failing handlers none is lost and none ends twice",
    async run(fixture) {
      const count = 500;
      const maxAttempts = 3;
      const handledIds: string[] = [];
      const client = fixture.createClient({ deadLetter: true, maxAttempts });
      client.bq.handle(URN, async (_, ctx) => {
        const roll = rollPercent(ctx.messageId, ctx.attempt);
        // About 40% of attempts fail: half immediately, and half after an `await`.
        if (roll < 20) await Promise.resolve();
        if (roll < 40) throw new Error(`fails at attempt ${ctx.attempt}`);
        handledIds.push(ctx.messageId);
      });
      const ids = await publishWithDistinctKeys(client, count);
      const worker = fixture.startWorker(client, { concurrency: fixture.features.concurrency });
      const countFinished = (): number =>
        client.events.of("handled").length + client.events.of("deadLettered").length;
      // Stop halfway, so that some messages are still queued and others are in flight.
      await waitForCount("messages are handled or dead-lettered", count / 2, countFinished);
      await worker.stop();
      const queues = [fixture.queue, fixture.deadLetterQueue];
      const unhandledIds = await receiveAndAckIds(fixture, queues, count - handledIds.length);
      equal(
        [...handledIds, ...unhandledIds].sort(),
        ids.sort(),
        "the ids of all handled, dead-lettered and still queued messages",
      );
      for (const queue of queues) await fixture.expectEmpty(queue);
    },
  },
];
