/**
 * Tests that the runtime (`runtime/`) recognises _foreign_ errors: those from another copy of this
 * library in the same process. They have the same `name` and `code`, but fail `instanceof`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, PublishUncertainError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

/** Creates an error as another copy of this library would, such as another release. */
function foreignError(name: string, code: string, members: object = {}): Error {
  return Object.assign(new Error(`${code} of another copy`), { name, code, ...members });
}

test("publish() and publishMany() report a foreign PublishUncertainError as uncertain", async () => {
  const transport = new ScriptedTransport({
    publish: () => Promise.reject(foreignError("PublishUncertainError", "publish_uncertain")),
  });
  await withClient({ transport }, async ({ bq }) => {
    await assert.rejects(bq.publish(URN, {}), PublishUncertainError);
    await assert.rejects(bq.publishMany([{ message: URN, data: {} }]), (error) => {
      const { results } = error as { results: readonly { status: string }[] };
      assert.deepEqual(results.map(({ status }) => status), ["uncertain"]);
      return true;
    });
  });
});

test("a message is requeued if its dead letter fails with a foreign SettleWriteError", async () => {
  const transport = new ScriptedTransport({
    settle: (_, { kind }) =>
      kind === "deadLetter"
        ? Promise.reject(foreignError("SettleWriteError", "settle_write_failed"))
        : undefined,
  });
  await withClient({ transport, deadLetter: true, maxAttempts: 1 }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => assert.fail("no stock"));
    transport.put("shop");
    await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual(transport.settlements, ["deadLetter", "return"]);
    assert.equal(seen.of("writeFailed").length, 1);
  });
});

const CONNECT_ERRORS = [
  {
    what: "a foreign fatal ConnectionError",
    error: foreignError("ConnectionError", "connection", { fatal: true }),
    isFinal: true,
  },
  {
    what: "a foreign ConnectionError that is not fatal",
    error: foreignError("ConnectionError", "connection"),
    isFinal: false,
  },
  {
    what: "a foreign BabelQueueError with the code 'unsupported'",
    error: foreignError("BabelQueueError", "unsupported"),
    isFinal: true,
  },
  {
    what: "a driver's own error with the code 'closed'",
    error: foreignError("Error", "closed"),
    isFinal: false,
  },
  {
    what: "this copy's BabelQueueError with the code 'invalid_option'",
    error: new BabelQueueError("invalid_option", "no such thing"),
    isFinal: true,
  },
];

for (const { what, error, isFinal } of CONNECT_ERRORS) {
  test(`connect() ${isFinal ? "does not retry" : "retries"} after ${what}`, async () => {
    const transport = new ScriptedTransport({ open: () => Promise.reject(error) });
    await withClient({ transport, random: () => 0 }, async ({ bq, clock }) => {
      const connecting = bq.connect();
      await Promise.all([
        assert.rejects(connecting, (thrown) => thrown === error),
        advanceUntilSettled(connecting.catch(() => {}), clock),
      ]);
      assert.equal(transport.opens === 1, isFinal, `open() was called ${transport.opens} times`);
    });
  });
}

const BACKOFF_MS = 10;

const HANDLER_ERRORS = [
  {
    what: "NonRetriableError prevents the retry",
    error: foreignError("NonRetriableError", "non_retriable"),
    attempts: 1,
    retryDelaysMs: [],
  },
  {
    what: "RetryAfterError sets the retry's delay",
    error: foreignError("RetryAfterError", "retry_after", { delayMs: 70 }),
    attempts: 2,
    retryDelaysMs: [70],
  },
  {
    what: "RetryAfterError whose delay is NaN gets the configured backoff",
    error: foreignError("RetryAfterError", "retry_after", { delayMs: NaN }),
    attempts: 2,
    retryDelaysMs: [BACKOFF_MS],
  },
  {
    what: "RetryAfterError whose delay is a bigint gets the configured backoff",
    error: foreignError("RetryAfterError", "retry_after", { delayMs: 5n }),
    attempts: 2,
    retryDelaysMs: [BACKOFF_MS],
  },
  {
    what: "RetryAfterError without a delay gets the configured backoff",
    error: foreignError("RetryAfterError", "retry_after"),
    attempts: 2,
    retryDelaysMs: [BACKOFF_MS],
  },
];

for (const { what, error, attempts, retryDelaysMs } of HANDLER_ERRORS) {
  test(`a handler's foreign ${what}`, async () => {
    const options = { deadLetter: true, maxAttempts: 2, retry: { baseMs: BACKOFF_MS } };
    await withClient(options, async ({ bq, clock, seen }) => {
      bq.handle(URN, () => {
        throw error;
      });
      await bq.publish(URN, {});
      await advanceUntilSettled(bq.consume({ waitMs: 1_000 }), clock);
      assert.equal(seen.of("failed").length, attempts);
      assert.deepEqual(seen.of("retried").map(({ delayMs }) => delayMs), retryDelaysMs);
      assert.equal(seen.of("deadLettered").length, 1);
    });
  });
}
