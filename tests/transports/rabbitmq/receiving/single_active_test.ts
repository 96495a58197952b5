/**
 * Tests queues with a single active consumer (`transports/rabbitmq/receiving/push.ts`).
 *
 * A subscription _replaces_ its AMQP consumer when unsettled messages fill its prefetch. The broker
 * then chooses between that replacement and the _standby_ consumers of other workers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import type { Delivery } from "@bq/core/transport";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { text } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const BODIES = ["first", "second", "third", "fourth"];

const CASES = [
  { type: "classic", knownFrom: "arguments" },
  { type: "quorum", knownFrom: "arguments" },
  { type: "classic", knownFrom: "a trial declaration" },
];

for (const { type, knownFrom } of CASES) {
  test(
    `on a ${type} queue whose setting is known from ${knownFrom}, a subscription with a full prefetch stays active until it closes`,
    () =>
      withFixture(broker(), async ({ admin, queue, open }) => {
        const settings = { "x-queue-type": type, "x-single-active-consumer": true };
        await admin.declare(queue, settings);
        const options = knownFrom === "arguments" ? { arguments: settings } : {};
        const { transport, events } = await open(options);
        const receiving = new AbortController().signal;
        const active = await transport.subscribe(queue, { prefetch: 1, receiving, lost() {} });
        const standby = await admin.channel();
        const standbyBodies: string[] = [];
        await standby.consume(queue, (message) => {
          if (message !== null) standbyBodies.push(text(message.content));
        });
        for (const body of BODIES) await admin.put(queue, body);

        // Nothing is settled yet, so each message after the first needs a replacement.
        const held: Delivery[] = [];
        await eventually(async () => {
          held.push(...await active.receive(1, 200));
          return held.length + standbyBodies.length >= BODIES.length;
        });
        assert.deepEqual(held.map(({ body }) => text(body)), BODIES);
        assert.deepEqual(events.filter((event) => event.type === "warning"), []);

        for (const delivery of held) await settleOne(active, delivery, { kind: "ack" });
        await active.close();
        await admin.put(queue, "after the close");
        await eventually(() => assert.deepEqual(standbyBodies, ["after the close"]));
      }),
    { ignore },
  );
}
