/**
 * Tests that the WebSocket client (`transports/pulsar/clients/websocket.ts`) receives the
 * compressed batches and chunked messages that Pulsar's Python client writes.
 *
 * A _batch_ stores several messages as one entry. _Chunks_ spread one message over several entries.
 *
 * @module
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { bodyText } from "../../../fixtures/bytes.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { absentPython } from "../../../fixtures/interop/python.ts";
import { publishWithPython } from "../python_publisher.ts";
import { broker, ignore, it } from "../shared_broker.ts";

const noPython = ignore || await absentPython("pulsar");
/** Python producer options that collect all messages in one batch, which the final flush sends. */
const COMPRESSED_BATCH_OPTIONS =
  "dict(batching_enabled=True, batching_max_publish_delay_ms=60000," +
  " compression_type=pulsar.CompressionType.ZLib)";
/** Above the broker's `maxMessageSize` of 1 MiB, so the publisher splits it into chunks. */
const LARGE_BODY = SAMPLE_BODY.replace('"id":7', `"id":7,"big":"${"x".repeat(2_600_000)}"`);

for (const receiverQueueSize of [0, 1]) {
  it(
    `peek() and a worker see each message of a compressed batch (receiverQueueSize ${receiverQueueSize})`,
    async (fixture) => {
      await publishWithPython(broker().binaryUrl, fixture.queue, 20, COMPRESSED_BATCH_OPTIONS);
      const { bq, seen } = fixture.client({}, { receiverQueueSize, keepAliveMs: 2_000 });
      assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 20);
      let handled = 0;
      bq.handle(SAMPLE_URN, () => void handled++);
      const run = bq.run({ concurrency: 2 });
      await eventually(() => assert.ok(handled >= 20, `${handled} were handled`));
      await fixture.holds(fixture.queue, 0);
      await bq.close();
      await run;
      // A batch closes a consumer only if it has no receiver queue.
      const warnings = seen.of("warning").filter(({ code }) => code === "batches");
      assert.equal(warnings.length, receiverQueueSize === 0 ? 1 : 0);
    },
    noPython,
  );

  it(
    `a chunked message arrives whole, and can still be acknowledged after its retry exceeds maxFrameBytes (receiverQueueSize ${receiverQueueSize})`,
    async (fixture) => {
      await publishWithPython(
        broker().binaryUrl,
        fixture.queue,
        1,
        "dict(chunking_enabled=True)",
        LARGE_BODY,
      );
      const subscription = await fixture.subscribe(await fixture.transport({ receiverQueueSize }));
      const [delivery] = await subscription.receive(1, 60_000);
      assert.ok(delivery !== undefined, "no message arrived");
      // `assert.equal` would print megabytes on failure.
      assert.ok(
        bodyText(delivery) === LARGE_BODY,
        `the body differs: sent ${LARGE_BODY.length} bytes, received ${delivery.body.length}`,
      );

      const retry = { kind: "retry", body: delivery.body, attempts: 1, delayMs: 0 } as const;
      await assert.rejects(settleOne(subscription, delivery, retry), {
        message: /option 'maxFrameBytes'/,
        tooLarge: true,
      });
      assert.equal(await settleOne(subscription, delivery, { kind: "ack" }), "settled");
      await fixture.holds(fixture.queue, 0);
    },
    noPython,
  );
}
