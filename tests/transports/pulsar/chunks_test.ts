/** Messages that another publisher has cut into chunks. */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import { text } from "../../fixtures/bytes.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { absentPython } from "../../fixtures/interop/python.ts";
import { B0 } from "../../contract/vectors.ts";
import { withFixture } from "./fixture.ts";
import { nativePublish } from "./native_publish.ts";

/** The largest message of this broker, above which the publisher cuts. */
const MAX_MESSAGE_BYTES = 1_048_576;

const ignore = await absentPulsar({ own: true }) || await absentPython("pulsar");
const settings = { maxMessageSize: `${MAX_MESSAGE_BYTES}` };
const broker = brokerOfFile(ignore, () => startPulsar({ own: true, settings }));

for (const size of [0, 1]) {
  test(
    `a message in chunks of another publisher is assembled, with a queue of ${size}`,
    () =>
      withFixture(broker().url, async (fixture) => {
        const body = B0.replace('"id":7', `"id":7,"big":"${"x".repeat(2_600_000)}"`);
        assert.ok(body.length > 2 * MAX_MESSAGE_BYTES);
        const subscription = await fixture.subscribe(
          await fixture.transport({ receiverQueueSize: size }),
        );
        await nativePublish(
          broker().binaryUrl,
          fixture.queue,
          1,
          "dict(chunking_enabled=True)",
          body,
        );
        const [delivery] = await subscription.receive(1, 20_000);
        assert.ok(delivery !== undefined, "nothing came");
        assert.equal(text(delivery.body), body);
        await settleOne(subscription, delivery, { kind: "ack" });
      }),
    { ignore, timeoutMs: 90_000 },
  );
}
