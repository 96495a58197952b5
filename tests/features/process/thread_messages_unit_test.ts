/**
 * Tests how an error travels from a thread to its parent (`features/process/thread_messages.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import {
  convertErrors,
  deserializeError,
  serializeError,
} from "../../../features/process/thread_messages.ts";
import { test } from "../../fixtures/harness.ts";
import { reportWith } from "./fake_process.ts";

const sendToParent = (thrown: unknown) => deserializeError(structuredClone(serializeError(thrown)));

test("an error keeps its name, message and code, and its stack names its cause", () => {
  const thrown = new TypeError("cannot save", { cause: new Error("the disk is full") });

  const { name, message, code, stack } = sendToParent(Object.assign(thrown, { code: "E_SAVE" }));

  assert.deepEqual(
    { name, message, code },
    { name: "TypeError", message: "cannot save", code: "E_SAVE" },
  );
  assert.match(stack!, /thread_messages_unit_test.*Caused by: Error: the disk is full/s);
});

for (
  const { what, thrown } of [
    { what: "a string", thrown: "a slip" },
    { what: "an object whose code cannot be cloned", thrown: { message: "a slip", code() {} } },
    {
      what: "an object whose getter throws",
      thrown: {
        message: "a slip",
        get code(): never {
          throw new Error("a broken getter");
        },
      },
    },
  ]
) {
  test(`${what} arrives as an Error with its message, which is also its stack`, () => {
    const { name, message, code, stack } = sendToParent(thrown);

    assert.deepEqual(
      { name, message, code, stack },
      { name: "Error", message: "a slip", code: undefined, stack: "a slip" },
    );
  });
}

test("convertErrors() converts the errors of a report's companion and queues", () => {
  const report = reportWith(
    { companion: { error: new Error("the store is down") } },
    { lastError: new Error("cannot receive") },
  );

  const { companion, queues } = convertErrors(report, ({ message }: Error) => message).healths[0]!;

  assert.equal(companion?.error, "the store is down");
  assert.equal(queues[0]!.lastError, "cannot receive");
});

test("convertErrors() does not turn null into an error", () => {
  const report = reportWith({ companion: { error: null } }, { lastError: null });

  assert.deepEqual(convertErrors(report, serializeError), report);
});
