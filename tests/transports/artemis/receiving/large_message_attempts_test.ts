/**
 * Tests that the attempts of a failing message are counted at every size (`CountCorrector` in
 * `transports/artemis/receiving/receiver.ts`).
 *
 * Artemis does not count the deliveries of a _large message_, so the transport has to compensate.
 * The broker's `minLargeMessageSize` sets the size from which a message is large. -1 means never.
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

/** Body sizes in bytes, on both sides of Artemis' default threshold of 102,400. */
const BODY_SIZES = [1_000, 101_500, 102_400, 200_000, 5_000_000] as const;
const MAX_ATTEMPTS = 3;
/** How many messages of each size fail concurrently. The largest size uses only one. */
const MESSAGES_PER_SIZE = 5;

/** Returns an envelope of exactly `size` bytes, with a unique id. */
function envelopeOfSize(size: number): Uint8Array {
  const body = (pad: number): string =>
    sampleBodyWith({ data: `"data":{"pad":"${"x".repeat(pad)}"}` }).replace(
      SAMPLE_MESSAGE_ID,
      crypto.randomUUID(),
    );
  return bytes(body(size - body(0).length));
}

for (const setting of [undefined, 1_000, 150_000, 10_000_000, -1]) {
  const name = setting === undefined ? "unset" : `set to ${setting}`;
  test(
    `with minLargeMessageSize ${name}, a failing message of any size is dead-lettered after maxAttempts`,
    async () => {
      const broker = await startArtemis({
        own: true,
        ...(setting === undefined ? {} : { minLargeMessageSize: setting }),
      });
      try {
        for (const size of BODY_SIZES) {
          await withFixture(broker.url, async (fixture) => {
            const { bq } = fixture.client({ maxAttempts: MAX_ATTEMPTS, deadLetter: true });
            const attempts: Map<string, number[]> = new Map();
            bq.handle(SAMPLE_URN, (_, { messageId, attempt }) => {
              attempts.set(messageId, [...attempts.get(messageId) ?? [], attempt]);
              throw new Error("fails");
            });
            const count = size > 1_000_000 ? 1 : MESSAGES_PER_SIZE;
            for (let n = 0; n < count; n++) {
              await bq.publishRaw(fixture.queue, envelopeOfSize(size));
            }
            await bq.consume({
              waitMs: 30_000,
              maxMessages: count * MAX_ATTEMPTS,
              concurrency: count,
            });

            const expectedAttempts = Array.from({ length: count }, () => [1, 2, 3]);
            assert.deepEqual({ size, attempts: [...attempts.values()] }, {
              size,
              attempts: expectedAttempts,
            });
            for (const record of await fixture.peer.receive(fixture.dead, count)) {
              const { dead_letter, meta } = JSON.parse(nativeText(record));
              assert.ok(
                attempts.delete(meta.id),
                `${size} bytes: unknown or duplicate dead letter ${meta.id}`,
              );
              assert.equal(
                dead_letter.attempts,
                MAX_ATTEMPTS,
                `${size} bytes: the dead letter records ${dead_letter.attempts} attempts`,
              );
            }
            const transport = await fixture.transport();
            await eventually(async () => {
              const { ready, delayed, inFlight } = await transport.size(fixture.queue);
              assert.deepEqual({ size, ready, delayed, inFlight }, {
                size,
                ready: 0,
                delayed: 0,
                inFlight: 0,
              });
            });
          });
        }
      } finally {
        await broker.stop();
      }
    },
    { ignore, timeoutMs: 180_000 },
  );
}
