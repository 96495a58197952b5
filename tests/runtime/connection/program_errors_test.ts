/**
 * Tests that an error of the program is not retried forever, and that one of the network is retried.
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
const coded = (text: string, code: string): Error => Object.assign(new TypeError(text), { code });

const fatalFor = (cause: Error) => (error: unknown): boolean =>
  error instanceof ConnectionError && error.fatal && error.cause === cause &&
  error.message.endsWith(`programming error: ${cause.name}: ${cause.message}`);

test("an error of the program ends connecting at once, also when it is wrapped", async () => {
  const causes = [
    bug,
    new ReferenceError("require is not defined"),
    new RangeError("Maximum call stack size exceeded"),
    coded("The argument must be a string", "ERR_INVALID_ARG_TYPE"),
  ];
  for (const cause of causes) {
    for (const thrown of [cause, wrapped(wrapped(cause))]) {
      const transport = new ScriptedTransport({ open: () => Promise.reject(thrown) });
      await withClient({ transport }, async ({ bq, clock }) => {
        await assert.rejects(advanceUntilSettled(bq.run(), clock), fatalFor(cause));
        assert.equal(transport.opens, 1);
      });
    }
  }
});

test("the TypeError with which fetch reports the network is retried", async () => {
  const failures = [
    new TypeError("fetch failed", { cause: new Error("connect ECONNREFUSED") }),
    new TypeError("terminated"),
    new TypeError("Failed to fetch"),
    new TypeError("error sending request for url (http://127.0.0.1/)"),
    new TypeError("error reading a body from connection"),
    coded("Was there a typo in the url or port?", "FailedToOpenSocket"),
    new SyntaxError("Unexpected token '<'"),
  ];
  for (const failure of failures) {
    const transport: ScriptedTransport = new ScriptedTransport({
      open: () => transport.opens < 3 ? Promise.reject(wrapped(failure)) : undefined,
    });
    await withClient({ transport }, async ({ bq, clock }) => {
      await advanceUntilSettled(bq.connect(), clock);
      assert.equal(transport.opens, 3);
    });
  }
});

test("an error of the program that repeats ends a running worker", async () => {
  for (const [thrown, tries] of [[bug, 3], [wrapped(bug), 10]] as const) {
    const transport = new ScriptedTransport({ receive: () => Promise.reject(thrown) });
    await withClient({ transport }, async ({ bq, clock }) => {
      const outcome = assert.rejects(bq.run(), fatalFor(bug));
      await clock.advance(60_000);
      await advanceUntilSettled(outcome, clock);
      assert.equal(transport.receives.length, tries);
    });
  }
});

test("a TypeError between successes or other failures does not end a worker", async () => {
  for (const between of [() => Promise.resolve([]), () => Promise.reject(new Error("lost"))]) {
    const transport: ScriptedTransport = new ScriptedTransport({
      receive: () => {
        const { length } = transport.receives;
        if (length > 9) return undefined;
        return length % 3 === 0 ? between() : Promise.reject(bug);
      },
    });
    await withClient({ transport }, async ({ bq, clock }) => {
      const running = bq.run();
      await clock.advance(60_000);
      assert.ok(transport.receives.length > 9);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    });
  }
});
