/**
 * Tests the warning of `redrive()` for a missing target (`features/redrive/targets.ts`).
 *
 * An exchange routes messages that were published for one queue to a _canary_ queue, where they
 * fail. A redrive returns them to the canary queue, which the operator may have deleted.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { EnvelopeCodec } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const LETTER_COUNT = 3;

/** Routes messages to the fixture's queue, which is the canary, and dead-letters them there. */
async function failInCanary(fixture: Fixture) {
  const { admin, queue } = fixture;
  const channel = await admin.channel();
  await admin.declare(queue);
  await channel.bindQueue(queue, "amq.direct", queue);
  for (let index = 0; index < LETTER_COUNT; index++) {
    const body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, {}, { queue: "orders" }));
    channel.publish("amq.direct", queue, Buffer.from(body));
  }
  const { bq } = fixture.client({ maxAttempts: 1, deadLetter: true });
  bq.handle(URN, () => Promise.reject(new Error("a bug in the new release")));
  await bq.consume({ maxMessages: LETTER_COUNT, waitMs: 30_000 });
  await bq.close();
  return channel;
}

for (
  const { title, isDeleted, namesTarget, warningCount } of [
    { title: "warns once if the canary queue was deleted", isDeleted: true, warningCount: 1 },
    { title: "does not warn if the canary queue exists", isDeleted: false, warningCount: 0 },
    {
      title: "does not warn if toQueue names the deleted queue",
      isDeleted: true,
      namesTarget: true,
      warningCount: 0,
    },
  ]
) {
  test(
    `redrive() moves every dead letter, and ${title}`,
    () =>
      withFixture(broker(), async (fixture) => {
        const canary = fixture.queue;
        const channel = await failInCanary(fixture);
        if (isDeleted) await channel.deleteQueue(canary);
        const { bq, seen } = fixture.client();

        await redrive(bq, `${canary}.dlq`, namesTarget ? { toQueue: canary } : {});

        assert.equal(seen.of("warning").length, warningCount);
        for (const { message } of seen.of("warning")) {
          assert.match(message, new RegExp(`'${canary}'.* does not exist`));
        }

        // The warning advises this call to move the messages on.
        const { redriven } = await redrive(bq, canary, { toQueue: fixture.admin.queue() });
        assert.equal(redriven, LETTER_COUNT);
      }),
    { ignore },
  );
}
