/**
 * Transport suite tests for how attempts are counted, and how long a message waits before it is
 * redelivered. A _deferral_ (`DeferError`) postpones a message without counting as a failure.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { DeferError, NonRetriableError, RetryAfterError } from "../../../core/errors.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import type { Fixture } from "./fixture.ts";

/**
 * Returns the shortest acceptable wait when `fixture.delayMs` was requested. A broker with retry
 * tiers (fixed delays) chooses its own wait, so 1 ms is enough there.
 */
function minRetryWaitMs({ policy, delayMs, features }: Fixture): number {
  const usesRequestedDelay = policy.retry === "impossible" || policy.retryDelay.kind !== "tiers";
  return usesRequestedDelay ? delayMs - features.clockMs : 1;
}

/**
 * Publishes a message whose handler throws `error` once and then succeeds. `baseMs` is the backoff.
 * Returns each delivery's `ctx.attempt`, and the time between the first two deliveries.
 */
async function runWithOneFailure(
  fixture: Fixture,
  baseMs: number,
  error: Error,
): Promise<{ attempts: number[]; waitedMs: number }> {
  const client = fixture.createClient({ deadLetter: true, retry: { baseMs } });
  const attempts: number[] = [];
  const deliveryTimesMs: number[] = [];
  client.bq.handle(URN, (_, ctx) => {
    attempts.push(ctx.attempt);
    deliveryTimesMs.push(systemClock.elapsed());
    if (attempts.length === 1) throw error;
  });
  await client.bq.publish(URN, {});
  const worker = fixture.startWorker(client);
  await client.events.waitFor("handled");
  await worker.stop();
  await fixture.expectEmpty();
  return { attempts, waitedMs: deliveryTimesMs[1]! - deliveryTimesMs[0]! };
}

export const retryTests: readonly SuiteTest[] = [
  {
    title: "a failing message gets its deliveries, counted 1, 2, 3, and no more",
    async run(fixture) {
      const maxAttempts = 3;
      const client = fixture.createClient({ deadLetter: true, maxAttempts });
      const attempts: number[] = [];
      client.bq.handle(URN, (_, ctx) => {
        attempts.push(ctx.attempt);
        throw new Error("fails always");
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      const { attempt, reason } = await client.events.waitFor("deadLettered");
      await worker.stop();
      equal(attempts, [1, 2, 3], "the ctx.attempt values");
      equal(attempt, maxAttempts, "the 'deadLettered' event's attempt");
      equal(reason, "failed", "the 'deadLettered' event's reason");
      equal(client.events.of("retried").length, maxAttempts - 1, "the number of retries");
      await fixture.expectEmpty();
    },
  },
  {
    title: "a message that failed once is handled the second time, and is gone",
    async run(fixture) {
      const { attempts } = await runWithOneFailure(fixture, 0, new Error("fails once"));
      equal(attempts, [1, 2], "the ctx.attempt values");
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "the wait before a retry passes",
    async run(fixture) {
      const { attempts, waitedMs } = await runWithOneFailure(
        fixture,
        fixture.delayMs,
        new Error("fails once"),
      );
      equal(attempts, [1, 2], "the ctx.attempt values");
      const minWaitMs = minRetryWaitMs(fixture);
      check(
        waitedMs >= minWaitMs,
        `the retry is delayed by at least ${minWaitMs} ms, but it ran after ${waitedMs} ms`,
      );
    },
  },
  {
    title: "the wait that a handler asks for passes",
    async run(fixture) {
      const { attempts, waitedMs } = await runWithOneFailure(
        fixture,
        0,
        new RetryAfterError(fixture.delayMs),
      );
      equal(attempts, [1, 2], "the ctx.attempt values");
      const minWaitMs = minRetryWaitMs(fixture);
      check(
        waitedMs >= minWaitMs,
        `the retry is delayed by at least ${minWaitMs} ms, but it ran after ${waitedMs} ms`,
      );
    },
  },
  {
    title: "a message whose handler rules out another attempt is dead-lettered at the first",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, maxAttempts: 3 });
      let callCount = 0;
      client.bq.handle(URN, () => {
        callCount++;
        throw new NonRetriableError("never again");
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await client.events.waitFor("deadLettered");
      await worker.stop();
      equal(callCount, 1, "the number of deliveries");
      const [record] = await fixture.receiveAndAck(fixture.deadLetterQueue, 1);
      const { attempts, dead_letter } = JSON.parse(text(record!.body));
      equal(attempts, 1, "the dead letter's attempts field");
      equal(dead_letter.error, "never again", "dead_letter.error");
      await fixture.expectEmpty();
    },
  },
  {
    title: "a message that is deferred comes again after its wait, with the count that it had",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, maxAttempts: 100 });
      const attemptsInBodies: number[] = [];
      const deliveryTimesMs: number[] = [];
      client.bq.handle(URN, (_, ctx) => {
        attemptsInBodies.push(ctx.envelope.attempts);
        deliveryTimesMs.push(systemClock.elapsed());
        if (attemptsInBodies.length < 3) throw new DeferError(fixture.delayMs, "not yet");
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await client.events.waitFor("handled");
      await worker.stop();
      equal(attemptsInBodies, [0, 0, 0], "ctx.envelope.attempts for each delivery");
      equal(client.events.of("deferred").length, 2, "the number of deferrals");
      equal(client.events.of("failed").length, 0, "the number of failures");
      const minWaitMs = minRetryWaitMs(fixture);
      const waitedMs = deliveryTimesMs[1]! - deliveryTimesMs[0]!;
      check(
        waitedMs >= minWaitMs,
        `the message is deferred for at least ${minWaitMs} ms, but it ran after ${waitedMs} ms`,
      );
      await fixture.expectEmpty();
    },
  },
  {
    title: "earlier deliveries count, also those that another consumer counted",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, maxAttempts: 3 });
      const attempts: number[] = [];
      client.bq.handle(URN, (_, ctx) => {
        attempts.push(ctx.attempt);
        throw new Error("fails always");
      });
      await client.bq.publishRaw(fixture.queue, bytes(envelope(fixture.queue, { attempts: 2 })));
      const worker = fixture.startWorker(client);
      await client.events.waitFor("deadLettered");
      await worker.stop();
      equal(attempts, [3], "the ctx.attempt values");
    },
  },
];
