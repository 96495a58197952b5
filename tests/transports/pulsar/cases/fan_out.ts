/**
 * Tests two services that read one topic through their own subscriptions, and share its dead-letter
 * topic (`transports/pulsar/subscription.ts`). Pulsar delivers a retried or redriven message to
 * every subscription, so the service that did not fail has to skip it.
 *
 * @module
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually } from "../../../fixtures/harness.ts";
import { backlog } from "../peer.ts";
import { it } from "../shared_broker.ts";

it("each service handles an event once, although one retries and redrives it", async (fixture) => {
  const subscriptions = ["billing", "mail"];
  for (const name of subscriptions) await fixture.createSubscription(name);
  const options = { deadLetter: true, maxAttempts: 2, retry: { baseMs: 20 } };
  const billing = fixture.client(options, { subscription: "billing" });
  const mail = fixture.client(options, { subscription: "mail" });
  let isDown = true;
  void billing.bq.handle(SAMPLE_URN, () => isDown ? Promise.reject(new Error("down")) : undefined)
    .run();
  void mail.bq.handle(SAMPLE_URN, () => {}).run();

  await mail.bq.publish(SAMPLE_URN, {});
  await eventually(() => billing.seen.of("deadLettered").length === 1);
  isDown = false;
  assert.equal((await redrive(billing.bq, fixture.dead)).redriven, 1);

  for (const name of subscriptions) {
    await eventually(async () => await backlog(fixture.place, fixture.queue, name) === 0);
  }
  for (const { bq, seen } of [billing, mail]) {
    await bq.close();
    assert.deepEqual(
      { handled: seen.of("handled").length, warnings: seen.of("warning") },
      { handled: 1, warnings: [] },
    );
  }
});
