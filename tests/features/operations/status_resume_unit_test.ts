/**
 * Tests a queue's status between the end of a pause and the workers' next reports
 * (`features/operations/status/detectors.ts`), on the fake clock. Workers report every 2 s.
 *
 * @module
 * @level unit
 */

import { companionAdmin } from "@bq/core/companion";
import { statuses } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, SECOND, URN, withFixture } from "../companion/fixture.ts";

for (const target of ["orders", null]) {
  test(`after the resume of ${target ?? "all queues"}, the status is resuming and then idle`, () =>
    withFixture(BROKERS.redis, async ({ client, clock }) => {
      const { bq } = client();
      void bq.handle(URN, () => {}).run({ queue: "orders" });
      const admin = await companionAdmin(bq);
      await admin.pause(target);
      await clock.advance(5 * SECOND);

      await admin.resume(target);
      const labels = new Set<string>();
      for (let second = 0; second < 6; second++) {
        labels.add((await statuses(bq, { queues: ["orders"] }))[0]!.status.label);
        await clock.advance(SECOND);
      }

      assert.deepEqual([...labels], ["resuming", "idle"]);
    }));
}

test("the application's own pause is reported once an operator's pause has ended", () =>
  withFixture(BROKERS.redis, async ({ client, clock }) => {
    const { bq } = client();
    void bq.handle(URN, () => {}).run({ queue: "orders" });
    const admin = await companionAdmin(bq);
    await admin.pause("orders");
    await clock.advance(5 * SECOND);
    void bq.pause();

    await admin.resume("orders");
    await clock.advance(5 * SECOND);

    const { reason } = (await statuses(bq, { queues: ["orders"] }))[0]!.status;
    assert.equal(reason, "Every worker has paused, because the application requested a pause.");
  }));
