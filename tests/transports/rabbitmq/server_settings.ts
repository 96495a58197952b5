/**
 * Shared tests for the behaviour of `transports/rabbitmq/` that depends on the broker's version and
 * settings: the type of delay queues (`publishing/delay_queues.ts`) and the message size limit
 * (`publisher.ts`).
 *
 * A _delay queue_ holds messages for a fixed time. Earlier releases of this library declare it with
 * `x-expires`. The transport leaves such a queue alone, and uses a _substitute_ with another name.
 *
 * @module
 */

import assert from "node:assert/strict";
import { isTooLargeError } from "@bq/core/transport";
import {
  delayQueueOf,
  quorumDelayQueueOf,
  spareQueueOf,
} from "../../../transports/rabbitmq/publishing/delays.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import type { RunningRabbitmq } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { bodyOf, type Fixture, ONE_MESSAGE } from "./fixture.ts";

/** Registers a test that runs in a fixture. */
export type It = (name: string, work: (fixture: Fixture) => Promise<void>) => void;

/** The `max_message_size` that the broker of {@linkcode testSizeLimit} needs. */
export const MAX_BYTES = 300_000;

export const QUORUM = { "x-queue-type": "quorum" } as const;

const body: Uint8Array = bytes(SAMPLE_BODY);

/** Arguments that earlier releases give a delay queue unless `arguments` name the type quorum. */
function earlierReleaseArguments(queue: string, ms: number): Record<string, unknown> {
  return {
    "x-message-ttl": ms,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": queue,
    "x-expires": ms + 600_000,
  };
}

/** Registers the tests for new delay queues, and for those that an earlier release has declared. */
export function testDelayQueues(it: It, broker: () => RunningRabbitmq): void {
  it("a delay queue is a quorum queue unless the options say classic, and has no expiry", async (fixture) => {
    const expectedTypes = new Map<string, string>();
    for (const type of [undefined, "quorum", "classic"]) {
      const queue = fixture.admin.queue();
      const options = type === undefined ? {} : { arguments: { "x-queue-type": type } };
      const { transport, events } = await fixture.open({ delay: "queues", ...options });
      await transport.publish(queue, [{ body, delayMs: 60_000 }]);
      const warnings = events.flatMap((event) => event.type === "warning" ? [event.code] : []);
      assert.deepEqual(
        warnings,
        type === "classic" ? ["delayFallback"] : [],
        `with x-queue-type ${type}, the warnings are [${warnings}]`,
      );
      const nameOf = type === "classic" ? delayQueueOf : quorumDelayQueueOf;
      expectedTypes.set(nameOf(queue, 60_000), type ?? "quorum");
    }
    const rows = (await broker().ctl("list_queues", "name", "type", "arguments")).split("\n");
    for (const [name, type] of expectedTypes) {
      const row = rows.find((row) => row.startsWith(`${name}\t`));
      assert.equal(row?.split("\t")[1], type, `expected '${name}' to be ${type}, but got: ${row}`);
      assert.doesNotMatch(row, /x-expires/);
    }
  });

  for (
    const { options, substituteOf } of [
      { options: {}, substituteOf: quorumDelayQueueOf },
      { options: { arguments: QUORUM }, substituteOf: quorumDelayQueueOf },
      { options: { arguments: { "x-queue-type": "classic" } }, substituteOf: spareQueueOf },
    ] as const
  ) {
    const optionsText = JSON.stringify(options);
    it(`with the options ${optionsText}, publish() uses a substitute for an earlier release's delay queue, which still drains`, async (fixture) => {
      const { admin, queue } = fixture;
      for (const ms of [1_000, 60_000]) {
        await admin.declare(delayQueueOf(queue, ms), earlierReleaseArguments(queue, ms));
      }
      const { transport } = await fixture.open({ delay: "queues", ...options });
      for (const ms of [60_000, 1_000]) {
        const outcomes = await transport.publish(queue, [{ body, delayMs: ms }]);
        assert.deepEqual(outcomes, [{ status: "confirmed" }]);
        // A worker of the earlier release can still declare and use its own delay queue.
        await admin.declare(delayQueueOf(queue, ms), earlierReleaseArguments(queue, ms));
        await admin.put(delayQueueOf(queue, ms), body);
      }

      // Both messages with a 1 s delay become ready, while both with a 60 s delay still wait.
      await eventually(async () => {
        assert.deepEqual(await transport.size!(queue), { ready: 2, delayed: 2, inFlight: 0 });
      });
      assert.equal(await admin.count(delayQueueOf(queue, 60_000)), 1);
      await eventually(async () => await admin.count(substituteOf(queue, 60_000)) === 1);

      // If the substitute is deleted, the next publish declares it again.
      await admin.delete(substituteOf(queue, 60_000));
      const outcomesAfterDelete = await transport.publish(queue, [{ body, delayMs: 60_000 }]);
      assert.deepEqual(outcomesAfterDelete, [{ status: "confirmed" }]);
      await eventually(async () => await admin.count(substituteOf(queue, 60_000)) === 1);
    });
  }
}

/** Imitates crashing workers: receives the queue's only message `times` times without settling. */
export async function crash({ admin, queue }: Fixture, times: number): Promise<void> {
  for (let time = 0; time < times; time++) {
    const channel = await admin.channel();
    let delivered = 0;
    await channel.consume(queue, () => delivered++);
    await eventually(() => delivered === 1);
    await channel.close();
  }
}

/** An envelope of exactly this many bytes. */
function envelopeOfSize(length: number): string {
  const empty = SAMPLE_BODY.replace('"id":7', '"id":""');
  return empty.replace('"id":""', `"id":"${"x".repeat(length - bytes(empty).length)}"`);
}

/** Registers the tests for messages, retries and dead letters that exceed {@linkcode MAX_BYTES}. */
export function testSizeLimit(it: It): void {
  it("an oversized publish fails and names the limit, while concurrent publishes succeed", async (fixture) => {
    const { transport } = await fixture.open();
    await transport.publish(fixture.queue, [{ body }]);
    const large = bytes(envelopeOfSize(MAX_BYTES + 1));
    const bodies = Array.from({ length: 40 }, (_, n) => n % 10 === 5 ? large : body);
    const outcomes = await Promise.all(
      bodies.map(async (body) => (await transport.publish(fixture.queue, [{ body }]))[0]!),
    );
    assert.deepEqual(
      outcomes.map(({ status }) => status),
      bodies.map((sent) => sent === large ? "failed" : "confirmed"),
    );
    const { error } = outcomes[5] as { error: Error };
    assert.ok(isTooLargeError(error), `the publish failed with ${error}`);
    assert.match(
      error.message,
      /300001 bytes is larger than the broker's max_message_size of 300000/,
    );
    // The first message, plus the 36 of the 40 that are small enough.
    await eventually(async () => assert.equal(await fixture.admin.count(fixture.queue), 37));
  });

  // Each body is exactly at the limit, so it becomes too large when the worker adds to it.
  const largestEnvelope = envelopeOfSize(MAX_BYTES);
  for (
    const { what, largeBody, maxAttempts } of [
      { what: "a failed message's dead letter", largeBody: largestEnvelope, maxAttempts: 1 },
      { what: "a poison message's dead letter", largeBody: "x".repeat(MAX_BYTES), maxAttempts: 1 },
      // The copy is one byte longer, because `attempts` goes from 9 to 10.
      {
        what: "a retry's copy",
        largeBody: largestEnvelope.replace(/"attempts":\d/, '"attempts":9'),
        maxAttempts: 20,
      },
    ] as const
  ) {
    it(`if ${what} is too large, the body is dead-lettered unchanged, and no other dead letter is duplicated`, async (fixture) => {
      const { admin, queue } = fixture;
      await admin.declare(queue);
      const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts, concurrency: 11 });
      // Ten small poison messages surround the large message, and are dead-lettered concurrently.
      for (let n = 0; n < 11; n++) {
        await bq.publishRaw(queue, bytes(n === 5 ? largeBody : `not json ${n}`));
      }
      bq.handle(SAMPLE_URN, () => {
        throw new Error("boom");
      });
      const run = bq.run();
      await seen.waitFor(() => seen.of("deadLettered").length === 11);
      await bq.stop();
      await run;
      assert.deepEqual(seen.of("warning").filter(({ code }) => code === "tooLarge").length, 1);
      assert.deepEqual(seen.of("writeFailed"), []);
      assert.deepEqual(seen.of("leaseLost"), []);
      await eventually(async () => assert.equal(await admin.count(`${queue}.dlq`), 11));
      const records: string[] = [];
      for (let n = 0; n < 11; n++) records.push(bodyOf(await admin.next(`${queue}.dlq`)));
      assert.equal(records.filter((record) => record === largeBody).length, 1);
      const smallBodies = records.filter((record) => record !== largeBody).map((record) =>
        JSON.parse(record).raw
      );
      assert.equal(new Set(smallBodies).size, 10, `the other dead letters are [${smallBodies}]`);
      assert.equal(await admin.count(queue), 0);
    });
  }

  it("an empty body is dead-lettered as poison", async ({ admin, queue, client }) => {
    await admin.declare(queue);
    const { bq } = client({ deadLetter: true });
    bq.handle(SAMPLE_URN, () => {});
    await bq.connect();
    await admin.put(queue, "");
    await bq.consume(ONE_MESSAGE);
    assert.equal(JSON.parse(bodyOf(await admin.next(`${queue}.dlq`))).dead_letter.reason, "poison");
  });
}
