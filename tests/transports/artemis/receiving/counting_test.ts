/**
 * Deliveries of a failing message of every size, whatever the broker calls a large message.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_MESSAGE_ID, SAMPLE_URN, sampleBodyWith } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { nativeText, withFixture } from "../fixture.ts";

const ignore = await absentArtemis({ own: true });

/** Bodies, in bytes; Artemis' own limit is 102,400. */
const SIZES = [1_000, 101_500, 102_400, 200_000, 5_000_000] as const;
const MAX_ATTEMPTS = 3;
/** Messages of each size, but for the largest, that fail at the same time. */
const MESSAGES = 5;

/** A message of its own that is so long. */
function ofSize(size: number): Uint8Array {
  const body = (pad: number): string =>
    sampleBodyWith({ data: `"data":{"pad":"${"x".repeat(pad)}"}` }).replace(
      SAMPLE_MESSAGE_ID,
      crypto.randomUUID(),
    );
  return bytes(body(size - body(0).length));
}

for (const setting of [undefined, 1_000, 150_000, 10_000_000, -1]) {
  const name = setting === undefined ? "by default" : `at ${setting}`;
  test(`with large messages ${name}, a failing message of any size is counted`, async () => {
    const broker = await startArtemis({
      own: true,
      ...(setting === undefined ? {} : { minLargeMessageSize: setting }),
    });
    try {
      for (const size of SIZES) {
        await withFixture(broker.url, async (fixture) => {
          const { bq } = fixture.client({ maxAttempts: MAX_ATTEMPTS, deadLetter: true });
          const attempts: Map<string, number[]> = new Map();
          bq.handle(SAMPLE_URN, (_, { messageId, attempt }) => {
            attempts.set(messageId, [...attempts.get(messageId) ?? [], attempt]);
            throw new Error("fails");
          });
          const count = size > 1_000_000 ? 1 : MESSAGES;
          for (let n = 0; n < count; n++) await bq.publishRaw(fixture.queue, ofSize(size));
          await bq.consume({
            waitMs: 30_000,
            maxMessages: count * MAX_ATTEMPTS,
            concurrency: count,
          });
          const each = Array.from({ length: count }, () => [1, 2, 3]);
          assert.deepEqual([...attempts.values()], each, `${size} bytes`);
          for (const record of await fixture.peer.receive(fixture.dead, count)) {
            const { dead_letter, meta } = JSON.parse(nativeText(record));
            assert.ok(attempts.delete(meta.id), `${size} bytes`);
            assert.equal(dead_letter.attempts, MAX_ATTEMPTS, `${size} bytes`);
          }
          const transport = await fixture.transport();
          await eventually(async () => {
            const { ready, delayed, inFlight } = await transport.size(fixture.queue);
            assert.deepEqual([ready, delayed, inFlight], [0, 0, 0], `${size} bytes`);
          });
        });
      }
    } finally {
      await broker.stop();
    }
  }, { ignore, timeoutMs: 180_000 });
}
