/**
 * Tests of what a broker's version and settings decide: the type of a queue, delivery limits, the size of a message.
 *
 * @module
 */

import assert from "node:assert/strict";
import { isTooLargeError } from "@bq/core/transport";
import { delayQueueOf, quorumDelayQueueOf } from "@bq/rabbitmq";
import { spareQueueOf } from "../../../transports/rabbitmq/publishing/delays.ts";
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
function earlierArguments(queue: string, ms: number): Record<string, unknown> {
  return {
    "x-message-ttl": ms,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": queue,
    "x-expires": ms + 600_000,
  };
}

/** Delay queues, new ones and those of earlier releases. */
export function testDelayQueues(it: It, broker: () => RunningRabbitmq): void {
  it("a delay queue is a quorum queue unless the options say classic, and has no expiry", async (fixture) => {
    const expected = new Map<string, string>();
    for (const type of [undefined, "quorum", "classic"]) {
      const queue = fixture.admin.queue();
      const given = type === undefined ? {} : { arguments: { "x-queue-type": type } };
      const { transport, events } = await fixture.open({ delay: "queues", ...given });
      await transport.publish(queue, [{ body, delayMs: 60_000 }]);
      assert.deepEqual(
        events.flatMap((event) => event.type === "warning" ? [event.code] : []),
        type === "classic" ? ["delayFallback"] : [],
      );
      const nameOf = type === "classic" ? delayQueueOf : quorumDelayQueueOf;
      expected.set(nameOf(queue, 60_000), type ?? "quorum");
    }
    const rows = (await broker().ctl("list_queues", "name", "type", "arguments")).split("\n");
    for (const [name, type] of expected) {
      const row = rows.find((row) => row.startsWith(`${name}\t`));
      assert.equal(row?.split("\t")[1], type);
      assert.doesNotMatch(row, /x-expires/);
    }
  });

  for (
    const [given, standInOf] of [
      [{}, quorumDelayQueueOf],
      [{ arguments: QUORUM }, quorumDelayQueueOf],
      [{ arguments: { "x-queue-type": "classic" } }, spareQueueOf],
    ] as const
  ) {
    it(`an expiring delay queue is left to its release, and drains: ${JSON.stringify(given)}`, async (fixture) => {
      const { admin, queue } = fixture;
      for (const ms of [1_000, 60_000]) {
        await admin.declare(delayQueueOf(queue, ms), earlierArguments(queue, ms));
      }
      const { transport } = await fixture.open({ delay: "queues", ...given });
      for (const ms of [60_000, 1_000]) {
        const outcomes = await transport.publish(queue, [{ body, delayMs: ms }]);
        assert.deepEqual(outcomes, [{ status: "confirmed" }]);
        // A worker of the earlier release goes on beside it.
        await admin.declare(delayQueueOf(queue, ms), earlierArguments(queue, ms));
        await admin.put(delayQueueOf(queue, ms), body);
      }
      await eventually(async () => {
        assert.deepEqual(await transport.size!(queue), { ready: 2, delayed: 2, inFlight: 0 });
      });
      assert.equal(await admin.count(delayQueueOf(queue, 60_000)), 1);
      await eventually(async () => await admin.count(standInOf(queue, 60_000)) === 1);
      await admin.delete(standInOf(queue, 60_000));
      const again = await transport.publish(queue, [{ body, delayMs: 60_000 }]);
      assert.deepEqual(again, [{ status: "confirmed" }]);
      await eventually(async () => await admin.count(standInOf(queue, 60_000)) === 1);
    });
  }
}

/** Delivers the one message of a queue `times` times without a settle, as workers that crash do. */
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
function sized(length: number): string {
  const empty = SAMPLE_BODY.replace('"id":7', '"id":""');
  return empty.replace('"id":""', `"id":"${"x".repeat(length - bytes(empty).length)}"`);
}

/** Messages, copies and records beyond {@linkcode MAX_BYTES}. */
export function testSizeLimit(it: It): void {
  it("a publish that is too large fails, names the limit, and harms no other", async (fixture) => {
    const { transport } = await fixture.open();
    await transport.publish(fixture.queue, [{ body }]);
    const large = bytes(sized(MAX_BYTES + 1));
    const bodies = Array.from({ length: 40 }, (_, n) => n % 10 === 5 ? large : body);
    const outcomes = await Promise.all(
      bodies.map(async (body) => (await transport.publish(fixture.queue, [{ body }]))[0]!),
    );
    assert.deepEqual(
      outcomes.map(({ status }) => status),
      bodies.map((one) => one === large ? "failed" : "confirmed"),
    );
    const { error } = outcomes[5] as { error: Error };
    assert.ok(isTooLargeError(error));
    assert.match(
      error.message,
      /300001 bytes is larger than the broker's max_message_size of 300000/,
    );
    await eventually(async () => assert.equal(await fixture.admin.count(fixture.queue), 37));
  });

  const full = sized(MAX_BYTES);
  for (
    const [name, given, maxAttempts] of [
      ["a record", full, 1],
      ["a poison record", "x".repeat(MAX_BYTES), 1],
      // Its count gains a digit.
      ["a retry copy", sized(MAX_BYTES).replace(/"attempts":\d/, '"attempts":9'), 20],
    ] as const
  ) {
    it(`${name} that is too large leaves the unchanged bytes in the dead-letter queue, and its neighbours once`, async (fixture) => {
      const { admin, queue } = fixture;
      await admin.declare(queue);
      const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts, concurrency: 11 });
      for (let n = 0; n < 11; n++) await bq.publishRaw(queue, bytes(n === 5 ? given : "not json"));
      bq.handle(SAMPLE_URN, () => {
        throw new Error("boom");
      });
      const run = bq.run();
      await seen.waitFor(() => seen.of("deadLettered").length === 11);
      await bq.stop();
      await run;
      assert.deepEqual(seen.of("warning").filter(({ code }) => code === "tooLarge").length, 1);
      assert.deepEqual([seen.of("writeFailed"), seen.of("leaseLost")], [[], []]);
      await eventually(async () => assert.equal(await admin.count(`${queue}.dlq`), 11));
      const records: string[] = [];
      for (let n = 0; n < 11; n++) records.push(bodyOf(await admin.next(`${queue}.dlq`)));
      assert.equal(records.filter((record) => record === given).length, 1);
      assert.equal(await admin.count(queue), 0);
    });
  }

  it("an empty body is poison, and gets a record", async ({ admin, queue, client }) => {
    await admin.declare(queue);
    const { bq } = client({ deadLetter: true });
    bq.handle(SAMPLE_URN, () => {});
    await bq.connect();
    await admin.put(queue, "");
    await bq.consume(ONE_MESSAGE);
    assert.equal(JSON.parse(bodyOf(await admin.next(`${queue}.dlq`))).dead_letter.reason, "poison");
  });
}
