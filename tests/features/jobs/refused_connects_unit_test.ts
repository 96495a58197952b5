/**
 * Tests how a job reports a failure to connect to a host with two addresses (`core/thrown.ts`).
 *
 * Such a failure is an `AggregateError` with an empty message. Its inner `connect` errors are
 * quoted instead. Other inner errors are left out, because they may contain secrets.
 *
 * @module
 * @level unit
 */

import { memoryCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { advanceUntilSettled, queuedBodies, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const CONNECT_ERRORS = ["connect ECONNREFUSED ::1:5432", "connect ECONNREFUSED 127.0.0.1:5432"];
const aggregateError = new AggregateError([
  ...CONNECT_ERRORS.map((text) => Object.assign(new Error(text), { syscall: "connect" })),
  new Error("a secret"),
]);

test("a job's error quotes only the connect errors, and its dead letter's error stays empty", () =>
  withClient(
    { companion: memoryCompanion(), deadLetter: true, maxAttempts: 1 },
    async ({ bq, transport, clock }) => {
      const jobs = new Jobs(bq).handle(URN, () => Promise.reject(aggregateError));
      const id = await jobs.publish(URN, {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal((await jobs.status(id))?.error?.message, CONNECT_ERRORS.join("; "));
      const [letter] = await queuedBodies(transport, "shop.dlq");
      assert.equal(JSON.parse(letter!).dead_letter.error, "");
    },
  ));
