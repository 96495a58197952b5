/**
 * Transport suite tests for the optional `size` and `peek` methods. A transport must have each
 * method if, and only if, its capabilities declare it.
 *
 * @module
 */

import { check, equal } from "./assert.ts";
import { bytes, envelope, text } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { eventually } from "./fixture.ts";
import type { Peeked } from "../../../transports/kit/transport.ts";
import { settleOne } from "../settle_one.ts";

export const inspectTests: readonly SuiteTest[] = [
  {
    title: "size() counts what waits, what is delayed and what is in flight, where it is offered",
    async run(fixture) {
      const transport = await fixture.openTransport();
      equal(
        transport.size !== undefined,
        fixture.capabilities.size,
        "the presence of size() (which must match capabilities.size)",
      );
      if (!fixture.capabilities.size) return;
      const delayedCount = fixture.capabilities.publishDelay.kind === "native" ? 1 : 0;
      await transport.publish(fixture.queue, [
        ...Array.from({ length: 3 }, () => ({ body: bytes(envelope(fixture.queue)) })),
        ...Array.from({ length: delayedCount }, () => ({
          body: bytes(envelope(fixture.queue)),
          delayMs: 300_000,
        })),
      ]);
      const waitForSize = (ready: number, delayed: number, inFlight: number): Promise<void> =>
        eventually(
          `size() reports ${ready} ready, ${delayed} delayed and ${inFlight} in flight`,
          async () => {
            const size = await transport.size!(fixture.queue);
            return size.ready === ready && size.delayed === delayed && size.inFlight === inFlight;
          },
        );
      await waitForSize(3, delayedCount, 0);
      const { subscription, take } = await fixture.subscribe(fixture.queue, {
        transport,
        prefetch: 1,
      });
      const [delivery] = await take(1);
      await waitForSize(2, delayedCount, 1);
      await settleOne(subscription, delivery!, { kind: "ack" });
      await waitForSize(2, delayedCount, 0);
    },
  },
  {
    title: "peek() shows bodies and headers and removes nothing, where it is offered",
    async run(fixture) {
      const transport = await fixture.openTransport();
      equal(
        transport.peek !== undefined,
        fixture.capabilities.peek,
        "the presence of peek() (which must match capabilities.peek)",
      );
      if (!fixture.capabilities.peek) return;
      const bodies = Array.from({ length: 3 }, () => bytes(envelope(fixture.queue)));
      const headers = { tenant: "7" };
      await transport.publish(fixture.queue, bodies.map((body) => ({ body, headers })));
      let peekedMessages: Peeked[] = [];
      await eventually("peek() returns 3 messages", async () => {
        peekedMessages = await Array.fromAsync(transport.peek!(fixture.queue));
        return peekedMessages.length === 3;
      });
      const expectedBodies = bodies.map(text).sort();
      equal(
        peekedMessages.map(({ body }) => text(body)).sort(),
        expectedBodies,
        "the peeked bodies",
      );
      for (const message of peekedMessages) {
        equal(message.state, "ready", "a peeked message's state");
        equal(
          message.headers,
          fixture.capabilities.headers ? headers : {},
          "a peeked message's headers",
        );
      }
      const firstTwo = await Array.fromAsync(transport.peek!(fixture.queue, { max: 2 }));
      check(firstTwo.length === 2, "peek() with max: 2 returns exactly 2 messages");
      const deliveries = await fixture.receiveAndAck(fixture.queue, 3);
      equal(
        deliveries.map(({ body }) => text(body)).sort(),
        expectedBodies,
        "the bodies received after peek()",
      );
    },
  },
];
