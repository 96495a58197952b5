/**
 * Transport suite tests for dead-lettering. A _record_ is the message that is written to the
 * dead-letter queue: the original body, plus a `dead_letter` field that describes the failure.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { type Client, eventually, type Fixture, TIMEOUT_MS } from "./fixture.ts";
import type { BabelQueueOptions } from "../../../runtime/api/options.ts";

/** Waits for a dead letter that was refused at first. A delayed copy may have replaced its message. */
async function waitForLateDeadLetter({ bq, events }: Client): Promise<void> {
  const { writeFailed } = bq.transport.policy;
  const copyDelayMs = writeFailed.kind === "again" ? 0 : writeFailed.copyDelayMs ?? 0;
  await events.waitFor("deadLettered", { timeoutMs: copyDelayMs + TIMEOUT_MS });
}

/**
 * Creates a client whose handler always throws, and publishes one message for it. Parsing and
 * re-encoding that body would change its bytes, so a test can tell whether a record preserves them.
 */
async function setUpFailingClient(fixture: Fixture, options: BabelQueueOptions): Promise<Client> {
  const client = fixture.createClient(options);
  client.bq.handle(URN, () => {
    throw new TypeError("no stock");
  });
  await client.bq.publishRaw(
    fixture.queue,
    bytes(envelope(fixture.queue, {
      data: '{"n":12345678901234567890,"r":1.0,"s":"\\u00e9\\/"}',
      extra: '"extra_top":"x",',
    })),
  );
  return client;
}

export const deadLetterTests: readonly SuiteTest[] = [
  {
    title: "a dead-letter record says what happened and keeps every other byte",
    async run(fixture) {
      const maxAttempts = 2;
      const startMs = systemClock.now();
      const client = await setUpFailingClient(fixture, { deadLetter: true, maxAttempts });
      const worker = fixture.startWorker(client);
      const event = await client.events.waitFor("deadLettered");
      await worker.stop();
      equal(
        event.deadLetterQueue,
        fixture.deadLetterQueue,
        "the 'deadLettered' event's deadLetterQueue",
      );

      const [record] = await fixture.receiveAndAck(fixture.deadLetterQueue, 1);
      const recordJson = text(record!.body);
      const { dead_letter, meta } = JSON.parse(recordJson);
      const { failed_at, ...details } = dead_letter;
      equal(details, {
        reason: "failed",
        error: "no stock",
        exception: "TypeError",
        original_queue: fixture.queue,
        attempts: maxAttempts,
        lang: "node",
      }, "the dead_letter field (without failed_at)");
      const endMs = systemClock.now();
      check(
        failed_at >= startMs && failed_at <= endMs,
        "dead_letter.failed_at is the time of the failure",
      );
      const expectedEnvelope = envelope(fixture.queue, {
        id: meta.id,
        data: '{"n":12345678901234567890,"r":1.0,"s":"\\u00e9\\/"}',
        extra: '"extra_top":"x",',
        attempts: maxAttempts,
      });
      // The record is the original body with the new count, and `dead_letter` as its last field.
      const deadLetterSuffix = recordJson.slice(recordJson.indexOf(',"dead_letter":'));
      equal(recordJson, expectedEnvelope.slice(0, -1) + deadLetterSuffix, "the dead letter's body");
      await fixture.expectEmpty();
    },
  },
  {
    title: "without dead-lettering a message that failed for good is dropped with an event",
    async run(fixture) {
      const client = await setUpFailingClient(fixture, { deadLetter: false, maxAttempts: 1 });
      const worker = fixture.startWorker(client);
      // With dead-lettering off, some brokers still use their own (`native`) dead-letter queue.
      if (fixture.policy.exhaustedOff === "native") {
        equal(
          (await client.events.waitFor("deadLettered")).reason,
          "native",
          "the 'deadLettered' event's reason",
        );
      } else {
        equal(
          (await client.events.waitFor("dropped")).reason,
          "failed",
          "the 'dropped' event's reason",
        );
      }
      await worker.stop();
      await fixture.expectEmpty();
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "a dead-letter queue that was named gets the record",
    async run(fixture) {
      const deadLetterQueue = await fixture.harness.queue();
      const client = await setUpFailingClient(fixture, {
        deadLetter: deadLetterQueue,
        maxAttempts: 1,
      });
      const worker = fixture.startWorker(client);
      equal(
        (await client.events.waitFor("deadLettered")).deadLetterQueue,
        deadLetterQueue,
        "the 'deadLettered' event's deadLetterQueue",
      );
      await worker.stop();
      const [record] = await fixture.receiveAndAck(deadLetterQueue, 1);
      equal(JSON.parse(text(record!.body)).dead_letter.reason, "failed", "dead_letter.reason");
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "a record on the dead-letter queue is itself a message that can be handled",
    async run(fixture) {
      const client = await setUpFailingClient(fixture, { deadLetter: true, maxAttempts: 1 });
      const worker = fixture.startWorker(client);
      await client.events.waitFor("deadLettered");
      await worker.stop();
      const deadLetterClient = fixture.createClient({
        queue: fixture.deadLetterQueue,
        maxAttempts: 5,
        deadLetter: true,
      });
      let reason: unknown;
      deadLetterClient.bq.handle(URN, (_, ctx) => {
        reason = ctx.envelope.dead_letter?.reason;
      });
      const deadLetterWorker = fixture.startWorker(deadLetterClient);
      await deadLetterClient.events.waitFor("handled");
      await deadLetterWorker.stop();
      equal(reason, "failed", "dead_letter.reason in the handler's ctx.envelope");
    },
  },
  {
    title: "a message whose record cannot be written stays, and is dead-lettered when it can",
    needs: "failWrites",
    async run(fixture) {
      const client = await setUpFailingClient(fixture, { deadLetter: true, maxAttempts: 1 });
      await fixture.harness.failWrites?.(true);
      const worker = fixture.startWorker(client);
      await client.events.waitFor("writeFailed");
      equal(
        client.events.of("deadLettered").length,
        0,
        "the number of 'deadLettered' events while writes fail",
      );
      await fixture.harness.failWrites?.(false);
      await waitForLateDeadLetter(client);
      await worker.stop();
      equal(
        (await fixture.receiveAndAck(fixture.deadLetterQueue, 1)).length,
        1,
        "the number of dead letters once writes succeed again",
      );
      await fixture.expectEmpty();
    },
  },
  {
    title: "a worker that cannot write records goes on with its other messages",
    needs: "failWrites",
    async run(fixture) {
      const client = await setUpFailingClient(fixture, { deadLetter: true, maxAttempts: 1 });
      let handledCount = 0;
      client.bq.handle(`${URN}:other`, () => {
        handledCount++;
      });
      await fixture.harness.failWrites?.(true);
      const worker = fixture.startWorker(client, { concurrency: fixture.features.concurrency });
      await client.events.waitFor("writeFailed");
      for (let n = 0; n < 5; n++) await client.bq.publish(`${URN}:other`, {}, { key: `key-${n}` });
      await eventually("5 other messages are handled", () => handledCount === 5);
      await fixture.harness.failWrites?.(false);
      await waitForLateDeadLetter(client);
      await worker.stop();
    },
  },
];
