/**
 * The text of the empty `AggregateError` with which a connect to a name with two addresses fails.
 *
 * @module
 * @level unit
 */

import { memoryCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { advanceUntilSettled, queuedBodies, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const TEXTS = ["connect ECONNREFUSED ::1:5432", "connect ECONNREFUSED 127.0.0.1:5432"];
const refused = new AggregateError([
  ...TEXTS.map((text) => Object.assign(new Error(text), { syscall: "connect" })),
  new Error("a secret"),
]);

test("a job's error quotes the failed connects alone, and its dead letter stays empty", () =>
  withClient(
    { companion: memoryCompanion(), deadLetter: true, maxAttempts: 1 },
    async ({ bq, transport, clock }) => {
      const jobs = new Jobs(bq).handle(URN, () => Promise.reject(refused));
      const id = await jobs.publish(URN, {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal((await jobs.status(id))?.error?.message, TEXTS.join("; "));
      const [letter] = await queuedBodies(transport, "shop.dlq");
      assert.equal(JSON.parse(letter!).dead_letter.error, "");
    },
  ));
