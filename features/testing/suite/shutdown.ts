/**
 * Transport suite tests for stopping a worker: gracefully, at the shutdown deadline, or by force.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { withOverrides } from "./checked_transport.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import {
  type Client,
  eventually,
  type Fixture,
  simulateWork,
  TIMEOUT_MS,
  waitForCount,
  withTimeout,
} from "./fixture.ts";

/** How long the idle worker stays in its pending `receive` before the test stops it. */
const IDLE_MS = 50;

/**
 * Creates a client whose handler blocks until its signal aborts, and publishes one message for it.
 * `signals` collects the signal of each run.
 */
async function setUpStuckHandler(
  fixture: Fixture,
  shutdownTimeoutMs: number,
): Promise<{ client: Client; body: Uint8Array; signals: AbortSignal[] }> {
  const client = fixture.createClient({ deadLetter: true, shutdownTimeoutMs });
  const signals: AbortSignal[] = [];
  client.bq.handle(URN, async (_, ctx) => {
    signals.push(ctx.signal);
    await systemClock.sleep(2 * TIMEOUT_MS, ctx.signal);
  });
  const body = bytes(envelope(fixture.queue));
  await client.bq.publishRaw(fixture.queue, body);
  return { client, body, signals };
}

export const shutdownTests: readonly SuiteTest[] = [
  {
    title: "a worker that is stopped finishes and settles what it has begun",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true });
      const unblock = new AbortController();
      let startedRuns = 0;
      let finishedRuns = 0;
      client.bq.handle(URN, async (_, ctx) => {
        startedRuns++;
        await systemClock.sleep(TIMEOUT_MS, unblock.signal);
        await simulateWork(50);
        check(!ctx.signal.aborted, "a graceful stop does not abort the running handler");
        finishedRuns++;
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await eventually("the handler starts", () => startedRuns === 1);
      const pendingStop = worker.stop();
      unblock.abort();
      await withTimeout(pendingStop, "run()");
      equal(finishedRuns, 1, "the number of handlers that finished");
      await fixture.expectEmpty();
    },
  },
  {
    title: "past the deadline a message is returned unchanged, and the late result is ignored",
    async run(fixture) {
      const { client, body, signals } = await setUpStuckHandler(fixture, 500);
      const worker = fixture.startWorker(client);
      await eventually("the handler starts", () => signals.length === 1);
      await withTimeout(worker.stop(), "run()");
      check(signals[0]!.aborted, "the handler is aborted when shutdownTimeoutMs expires");
      await client.bq.close();
      const [redelivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(redelivery!.body, body, "the redelivered body");
      await fixture.expectEmpty();
    },
  },
  {
    title: "a forced stop does not wait for handlers",
    async run(fixture) {
      const { client, body, signals } = await setUpStuckHandler(fixture, 600_000);
      const forceStop = new AbortController();
      const worker = fixture.startWorker(client, { forceSignal: forceStop.signal });
      await eventually("the handler starts", () => signals.length === 1);
      forceStop.abort();
      await withTimeout(worker.ended, "run()");
      await withTimeout(client.bq.close(), "close()");
      const [redelivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(redelivery!.body, body, "the redelivered body");
    },
  },
  {
    title: "close() stops the worker, settles its active deliveries and disconnects",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true });
      const unblock = new AbortController();
      let startedRuns = 0;
      client.bq.handle(URN, async () => {
        startedRuns++;
        await systemClock.sleep(TIMEOUT_MS, unblock.signal);
        await simulateWork(50);
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await eventually("the handler starts", () => startedRuns === 1);
      const pendingClose = client.bq.close();
      unblock.abort();
      await withTimeout(pendingClose, "close()");
      await withTimeout(worker.ended, "run()");
      equal(client.events.of("handled").length, 1, "the number of messages handled");
      await fixture.expectEmpty();
    },
  },
  {
    title: "an idle worker stops at once",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, pollTimeoutMs: 600_000 });
      let hasCalledReceive = false;
      // This plugin detects when the worker calls `receive`, so that the stop interrupts that call.
      client.bq.use({
        name: "watch",
        subscription: (inner) =>
          withOverrides(inner, {
            receive(max, waitMs) {
              hasCalledReceive = true;
              return inner.receive(max, waitMs);
            },
          }),
      });
      client.bq.handle(URN, () => {});
      const worker = fixture.startWorker(client);
      await eventually("the worker calls receive()", () => hasCalledReceive);
      await systemClock.sleep(IDLE_MS);
      await withTimeout(worker.stop(), "run()");
    },
  },
  {
    title: "a worker that is stopped and one that takes over handle every message, none twice",
    async run(fixture) {
      const count = 50;
      const handledIds: string[] = [];
      const createClient = (): Client => {
        const client = fixture.createClient({ deadLetter: true });
        client.bq.handle(URN, async (_, ctx) => {
          await simulateWork(2);
          handledIds.push(ctx.messageId);
        });
        return client;
      };
      const firstClient = createClient();
      const ids = await firstClient.bq.publishMany(
        Array.from({ length: count }, (_, n) => ({ message: URN, data: { n }, key: `key-${n}` })),
      );
      const firstWorker = fixture.startWorker(firstClient, {
        concurrency: fixture.features.concurrency,
      });
      await eventually("at least 10 messages are handled", () => handledIds.length >= 10);
      await firstWorker.stop();
      await firstClient.bq.close();
      const nextClient = createClient();
      const nextWorker = fixture.startWorker(nextClient, {
        concurrency: fixture.features.concurrency,
      });
      await waitForCount("messages are handled", count, () => handledIds.length);
      await nextWorker.stop();
      equal(handledIds.sort(), ids.sort(), "the ids of the handled messages");
      await fixture.expectEmpty();
    },
  },
];
