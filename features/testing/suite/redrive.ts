/**
 * Transport suite tests for _redrive_, which sends dead letters (_records_) back to their queue.
 *
 * - A record that a redrive skips is _restored_: it stays on the dead-letter queue with all its
 *   headers, and that redrive does not visit it again. A record is acknowledged only after it was
 *   published or restored. Contract: C185–C187, C196.
 * - A redriven message starts its count of attempts again. Contract: C186, C198.
 * - A redriven message has the _replay marker_, a header that sets `ctx.replay`, only if the option
 *   `bypass` is set and the broker carries headers. Contract: C191, C196.
 *
 * @module
 */

import { HEADER_REPLAY_BYPASS, redrive, replayGuard } from "../../redrive/mod.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, text, TRACEPARENT, URN } from "./bodies.ts";
import { eventually, type Fixture } from "./fixture.ts";
import type { SuiteTest } from "./test_function.ts";

/** A payload that `JSON.parse` and `JSON.stringify` would change. */
const NON_ROUND_TRIP_DATA = '{"n":12345678901234567890,"r":1.0,"s":"\\u00e9\\/"}';

function messageBody({ queue }: Fixture, id: string, attempts = 0): string {
  return envelope(queue, { id, data: NON_ROUND_TRIP_DATA, extra: '"extra_top":[],', attempts });
}

/** Returns the body of a message that failed three times, with `dead_letter` as its last field. */
function deadLetterBody(fixture: Fixture, id: string): string {
  const failure = { reason: "failed", failed_at: 1, original_queue: fixture.queue, attempts: 3 };
  return `${messageBody(fixture, id, 3).slice(0, -1)},"dead_letter":${JSON.stringify(failure)}}`;
}

async function fillDeadLetterQueue(
  fixture: Fixture,
  bodies: readonly string[],
  headers = {},
): Promise<void> {
  const messages = bodies.map((body) => ({ body: bytes(body), headers }));
  const outcomes = await (await fixture.openTransport()).publish(fixture.deadLetterQueue, messages);
  check(
    outcomes.every(({ status }) => status === "confirmed"),
    "every publish to the dead-letter queue is confirmed",
  );
}

export const redriveTests: readonly SuiteTest[] = [
  {
    title: "redrive starts the count again, and its signed marker verifies on each delivery",
    async run(fixture) {
      const maxAttempts = 2;
      // `redrive` signs the replay marker with these keys, and `replayGuard` verifies it.
      const keys = { k1: crypto.getRandomValues(new Uint8Array(32)) };
      const client = fixture.createClient({ deadLetter: true, maxAttempts });
      const calls: unknown[] = [];
      client.bq.use(replayGuard({ keys })).handle(URN, (_, { attempt, replay }) => {
        calls.push([attempt, replay]);
        throw new Error("no stock");
      });
      const id = await client.bq.publish(URN, {});
      const firstWorker = fixture.startWorker(client);
      await client.events.waitFor("deadLettered");
      // Stop the worker first. On Kafka, a redrive rebalances the consumer group, which may repeat
      // a running worker's delivery.
      await firstWorker.stop();
      const { items } = await redrive(client.bq, fixture.deadLetterQueue, { bypass: { keys } });
      const { headers: carriesHeaders } = fixture.capabilities;
      const results = items.map((item) => [item.messageId, item.to, item.redriven, item.bypassed]);
      equal(
        results,
        [[id, fixture.queue, true, carriesHeaders]],
        "[messageId, to, redriven, bypassed] for each redrive item",
      );
      const secondWorker = fixture.startWorker(client);
      await eventually(
        "the redriven message is dead-lettered again",
        () => client.events.of("deadLettered").length === 2,
      );
      await secondWorker.stop();

      const expectedCalls = (replay: boolean): unknown[] =>
        Array.from({ length: maxAttempts }, (_, index) => [index + 1, replay]);
      equal(
        calls,
        [...expectedCalls(false), ...expectedCalls(carriesHeaders)],
        "[ctx.attempt, ctx.replay] for each delivery",
      );
      const [secondRecord] = await fixture.receiveAndAck(fixture.deadLetterQueue, 1);
      const { meta, dead_letter } = JSON.parse(text(secondRecord!.body));
      equal(
        [meta.id, dead_letter.attempts],
        [id, maxAttempts],
        "the second dead letter's [meta.id, dead_letter.attempts]",
      );
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "redrive moves the selected record and restores the others unchanged, after a dry run",
    async run(fixture) {
      const { deadLetterQueue, capabilities } = fixture;
      const skippedBodies = [deadLetterBody(fixture, "stays"), "not json", '{"raw":"x"}'];
      const traceHeaders = capabilities.headers ? { traceparent: TRACEPARENT } : {};
      const headersWithMarker = capabilities.headers
        ? { ...traceHeaders, [HEADER_REPLAY_BYPASS]: "1" }
        : {};
      await fillDeadLetterQueue(
        fixture,
        [...skippedBodies, deadLetterBody(fixture, "moves")],
        headersWithMarker,
      );
      for (const dryRun of [true, false]) {
        const transport = dryRun ? await fixture.openTransport() : fixture.transport();
        const { items } = await redrive(transport, deadLetterQueue, {
          dryRun,
          select: ({ meta }) => meta.id === "moves",
        });
        equal(
          items.map(({ skipped = "moved" }) => skipped).sort(),
          [dryRun ? "dryRun" : "moved", "notSelected", "unreadable", "unreadable"],
          "the outcomes of the redrive items",
        );
      }
      const [movedMessage] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(
        [text(movedMessage!.body), movedMessage!.headers],
        [messageBody(fixture, "moves"), traceHeaders],
        "the redriven message's [body, headers]",
      );
      const records = await fixture.receiveAndAck(deadLetterQueue, skippedBodies.length);
      equal(
        records.map(({ body }) => text(body)).sort(),
        skippedBodies.sort(),
        "the bodies left on the dead-letter queue",
      );
      for (const { headers } of records) {
        equal(headers, headersWithMarker, "a skipped dead letter's headers");
      }
      await Promise.all([fixture.expectEmpty(), fixture.expectEmpty(deadLetterQueue)]);
    },
  },
  {
    title: "a dry run of redrive skips a record whose native version is not supported",
    needs: "versionGate",
    async run(fixture) {
      const { queue, harness } = fixture;
      await harness.publishVersion?.(queue, bytes(deadLetterBody(fixture, "newer")), "2");
      const { items } = await redrive(await fixture.openTransport(), queue, { dryRun: true });
      equal(
        items.map(({ skipped }) => skipped),
        ["unreadable"],
        "the skip reasons of the redrive items",
      );
    },
  },
  {
    title: "redrive runs twice at once and moves each record once",
    async run(fixture) {
      const ids = Array.from({ length: 30 }, (_, index) => `m${index}`).sort();
      await fillDeadLetterQueue(fixture, ids.map((id) => deadLetterBody(fixture, id)));
      const transports = [await fixture.openTransport(), await fixture.openTransport()];
      // The rate limit keeps the batches small, so that the two runs overlap.
      const results = await Promise.all(
        transports.map((transport) => redrive(transport, fixture.deadLetterQueue, { rate: 50 })),
      );
      const reportedIds = results.flatMap(({ items }) => items.map(({ messageId }) => messageId));
      equal(reportedIds.sort(), ids, "the ids that the two redrives reported");
      const moved = await fixture.receiveAndAck(fixture.queue, ids.length);
      equal(
        moved.map(({ body }) => JSON.parse(text(body)).meta.id).sort(),
        ids,
        "the ids of the redriven messages",
      );
      await Promise.all([fixture.expectEmpty(), fixture.expectEmpty(fixture.deadLetterQueue)]);
    },
  },
];
