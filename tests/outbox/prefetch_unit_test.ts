/**
 * Tests when a relay claims the next batch while it publishes a full one (`outbox/relay.ts`).
 *
 * Such a _prefetch_ delays the mark of the published batch by one claim. On a slow database, the
 * batch's lease would expire first, and another relay would publish its rows again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { Outbox, OutboxRelay, sqliteStore } from "../../outbox/mod.ts";
import { advanceUntilSettled, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const LEASE_MS = 4_000;

for (
  const { what, claimMs, expectedSteps } of [
    {
      what: "prefetches after a claim that took a quarter of the lease",
      claimMs: LEASE_MS / 4,
      expectedSteps: ["claim", "claim", "markAndClaim"],
    },
    {
      what: "marks a batch with its next claim, if the claim took over a quarter of the lease",
      claimMs: LEASE_MS / 4 + 1,
      expectedSteps: ["claim", "markAndClaim", "claim"],
    },
  ]
) {
  test(`a relay ${what}`, () =>
    withClient({}, async ({ bq, clock }) => {
      const database = new DatabaseSync(":memory:");
      const store = sqliteStore(database);
      await store.migrate();
      await new Outbox(bq, store).publish(database, URN, {});
      const steps: string[] = [];
      const stop = new AbortController();
      const slowly = async <T>(step: string, call: () => Promise<T>): Promise<T> => {
        if (steps.push(step) === expectedSteps.length) stop.abort();
        await clock.sleep(claimMs);
        return await call();
      };
      const fastStore = sqliteStore(database);
      store.claim = (...args) => slowly("claim", () => fastStore.claim(...args));
      store.markAndClaim = (...args) =>
        slowly("markAndClaim", () => fastStore.markAndClaim(...args));

      const options = { batchSize: 1, leaseMs: LEASE_MS, timeoutMs: LEASE_MS / 4 };
      const relay = new OutboxRelay(bq, store, options);
      await advanceUntilSettled(relay.run({ signal: stop.signal }), clock);
      database.close();

      assert.deepEqual(steps, expectedSteps);
    }));
}
