/**
 * Tests a `KafkajsMember` (`transports/kafka/clients/kafkajs/consumer.ts`) whose `start()` never
 * finishes, as after a lost response. Closing the client ends its `Session`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { KafkajsMember } from "../../../../transports/kafka/clients/kafkajs/consumer.ts";
import { Session } from "../../../../transports/kafka/clients/kafkajs/session.ts";
import { eventually, test } from "../../../fixtures/harness.ts";

test("closing the client cancels the timers of a member whose start() hangs", async () => {
  const clock = fakeClock();
  const session = new Session(() => {});
  const connecting = Promise.withResolvers<void>();
  const connect = () => new Promise(() => connecting.resolve());
  const kafka = { consumer: () => ({ on: () => () => {}, connect }) };
  const setup = { clock, events: {}, sessionTimeoutMs: 30_000, rebalanceTimeoutMs: 60_000 };
  void new KafkajsMember(kafka as never, setup as never, session).start();
  await connecting.promise;
  assert.ok(clock.pending > 0, `the starting member has ${clock.pending} timers`);

  session.end();
  await eventually(() => assert.equal(clock.pending, 0));
});
