/**
 * Tests how the client tells bugs from network failures (`runtime/connection/final_errors.ts`).
 *
 * A _program error_ is a `TypeError`, `ReferenceError` or `RangeError` that retrying cannot fix. An
 * error is _wrapped_ if the transport throws another error with it as the `cause`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import { advanceUntilSettled, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { ScriptedTransport } from "../scripted.ts";

const bug = new TypeError("Redis is not a constructor");
const wrapped = (cause: Error): Error => new ConnectionError("Cannot connect", { cause });
const typeErrorWithCode = (text: string, code: string): Error =>
  Object.assign(new TypeError(text), { code });

const isFatalErrorFor = (cause: Error) => (error: unknown): boolean =>
  error instanceof ConnectionError && error.fatal && error.cause === cause &&
  error.message.endsWith(`programming error: ${cause.name}: ${cause.message}`);

const PROGRAM_ERRORS = [
  bug,
  new ReferenceError("require is not defined"),
  new RangeError("Maximum call stack size exceeded"),
  typeErrorWithCode("The argument must be a string", "ERR_INVALID_ARG_TYPE"),
];

for (const cause of PROGRAM_ERRORS) {
  const forms = [{ form: "unwrapped", thrown: cause }, {
    form: "wrapped twice",
    thrown: wrapped(wrapped(cause)),
  }];
  for (const { form, thrown } of forms) {
    test(`run() rejects without a retry if open() fails with "${cause}", ${form}`, async () => {
      const transport = new ScriptedTransport({ open: () => Promise.reject(thrown) });
      await withClient({ transport }, async ({ bq, clock }) => {
        await assert.rejects(advanceUntilSettled(bq.run(), clock), isFatalErrorFor(cause));
        assert.equal(transport.opens, 1);
      });
    });
  }
}

// These look like program errors. But `fetch` reports a network failure as a `TypeError`, and
// `JSON.parse` throws a `SyntaxError` for a proxy's error page.
const NETWORK_FAILURES = [
  new TypeError("fetch failed", { cause: new Error("connect ECONNREFUSED") }),
  new TypeError("terminated"),
  new TypeError("Failed to fetch"),
  new TypeError("error sending request for url (http://127.0.0.1/)"),
  new TypeError("error reading a body from connection"),
  typeErrorWithCode("Was there a typo in the url or port?", "FailedToOpenSocket"),
  new SyntaxError("Unexpected token '<'"),
];

for (const failure of NETWORK_FAILURES) {
  test(`connect() retries after the network failure "${failure}"`, async () => {
    const transport: ScriptedTransport = new ScriptedTransport({
      open: () => transport.opens < 3 ? Promise.reject(wrapped(failure)) : undefined,
    });
    await withClient({ transport }, async ({ bq, clock }) => {
      await advanceUntilSettled(bq.connect(), clock);
      assert.equal(transport.opens, 3);
    });
  });
}

// A driver can throw a `TypeError` while it loses its connection, so a worker tolerates a few.
const REPEATED_ERRORS = [
  { what: "an unwrapped program error", thrown: bug, limit: 3 },
  { what: "a wrapped program error", thrown: wrapped(bug), limit: 10 },
];

for (const { what, thrown, limit } of REPEATED_ERRORS) {
  test(`run() rejects after ${limit} consecutive receives fail with ${what}`, async () => {
    const transport = new ScriptedTransport({ receive: () => Promise.reject(thrown) });
    await withClient({ transport }, async ({ bq, clock }) => {
      const outcome = assert.rejects(bq.run(), isFatalErrorFor(bug));
      await clock.advance(60_000);
      await advanceUntilSettled(outcome, clock);
      assert.equal(transport.receives.length, limit);
    });
  });
}

const INTERRUPTIONS = [
  { what: "succeeds", thirdReceive: () => Promise.resolve([]) },
  { what: "fails with another error", thirdReceive: () => Promise.reject(new Error("lost")) },
];

for (const { what, thirdReceive } of INTERRUPTIONS) {
  test(`a worker survives repeated TypeErrors if every third receive ${what}`, async () => {
    const transport: ScriptedTransport = new ScriptedTransport({
      receive: () => {
        const { length } = transport.receives;
        if (length > 9) return undefined;
        return length % 3 === 0 ? thirdReceive() : Promise.reject(bug);
      },
    });
    await withClient({ transport }, async ({ bq, clock }) => {
      const running = bq.run();
      await clock.advance(60_000);
      assert.ok(transport.receives.length > 9, `only ${transport.receives.length} receives`);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  });
}
