/**
 * Tests what is printed when a _hook_, a callback that the library does not await, fails
 * (`logHookFailure` in `core/thrown.ts`). `tests/features/async_hooks_test.ts` covers each hook.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { format } from "node:util";
import { catchRejection, describeThrown } from "../../../core/thrown.ts";
import { resolveOptions } from "../../../features/idempotency/options.ts";
import { EventHub } from "../../../runtime/api/events.ts";
import { test } from "../../fixtures/harness.ts";

const TOKEN = "Bearer s3cret";

/** Returns an error that carries its request, and so does its cause, as the errors of axios do. */
function createHttpError(): Error {
  const config = { headers: { Authorization: TOKEN } };
  const cause = Object.assign(new Error("socket hang up"), { config });
  return Object.assign(new Error("the alert was not sent", { cause }), { config });
}

/** Returns the next warning as the console would print it, including any object's properties. */
async function nextWarning(trigger: () => void): Promise<string> {
  const printed = Promise.withResolvers<string>();
  const originalWarn = console.warn;
  console.warn = (...args: unknown[]) => printed.resolve(format(...args));
  try {
    trigger();
    return await printed.promise;
  } finally {
    console.warn = originalWarn;
  }
}

const FAILING_HOOKS = [
  {
    what: "a hook that rejects",
    trigger: (error: Error) => catchRejection("alert", Promise.reject(error)),
  },
  {
    what: "an onEvent callback that rejects",
    trigger: (error: Error) =>
      new EventHub(() => Promise.reject(error)).emit({ level: "info", type: "connected" }),
  },
  {
    what: "an onEvent callback that throws",
    trigger: (error: Error) =>
      new EventHub(() => {
        throw error;
      }).emit({ level: "info", type: "connected" }),
  },
];

for (const { what, trigger } of FAILING_HOOKS) {
  test(`${what} is logged with its message, stack and causes, but no other property`, async () => {
    const warning = await nextWarning(() => trigger(createHttpError()));

    assert.match(warning, /^BabelQueue: the \w+ callback threw Error: the alert was not sent\n/);
    assert.match(warning, /\n +at createHttpError /);
    assert.ok(!warning.includes(TOKEN), warning);
    assert.match(warning, /\n +Caused by: Error: socket hang up$/);
  });
}

test("the default onStoreError of idempotent() prints no other property either", async () => {
  const { onStoreError } = resolveOptions({});
  const warning = await nextWarning(() => onStoreError("m1", createHttpError()));

  assert.match(warning, /store failed for message 'm1'.* Error: the alert was not sent\n/);
  assert.ok(!warning.includes(TOKEN), warning);
});

const OTHER_VALUES = [
  { what: "a string", thrown: "no route", text: "no route" },
  { what: "undefined", thrown: undefined, text: "undefined" },
  {
    what: "only the status of a response",
    thrown: { status: 429, headers: { Authorization: TOKEN } },
    text: '{"status":429}',
  },
  {
    what: "a message that is missing from the stack trace",
    thrown: Object.assign(new Error("changed"), { stack: "Error: first\n    at send" }),
    text: "changed\n    Error: first\n    at send",
  },
  {
    what: "a message's control characters as escapes",
    thrown: { message: "one\ntwo\x1b[2J" },
    text: "one\\ntwo\\u001b[2J",
  },
];

for (const { what, thrown, text } of OTHER_VALUES) {
  test(`describeThrown() shows ${what}`, () => {
    assert.equal(describeThrown(thrown), text);
  });
}
