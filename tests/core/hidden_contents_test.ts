/**
 * Tests which instances without a field are refused (`core/hidden_contents.ts`).
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { toJson } from "../../core/json.ts";
import { test } from "../fixtures/harness.ts";

/** Creates an instance whose getter receives its contents, or undefined on a blank object. */
function instanceWith(read: (contents: unknown, self: object) => unknown, held?: unknown): object {
  const contentsByInstance = new WeakMap<object, unknown>();
  class Holder {
    get value(): unknown {
      return read(contentsByInstance.get(this), this);
    }
  }
  const instance = new Holder();
  contentsByInstance.set(instance, held);
  return instance;
}

const EMPTY = {
  "a default": instanceWith((page = 1) => 50 * (Number(page) - 1)),
  "a new array": instanceWith(() => []),
  "an empty Set": instanceWith(() => new Set()),
  "NaN": instanceWith(Number),
  "a bigint": instanceWith(() => 0n),
  "an error, for lack of a field": instanceWith((status) => (status as string).length),
};

for (const [what, value] of Object.entries(EMPTY)) {
  test(`an empty instance whose getter gives ${what} is written as {}`, () => {
    assert.equal(toJson({ value }, "/data"), '{"value":{}}');
  });
}

const HIDDEN = {
  "an object with a fallback": instanceWith((held) => held ?? {}, { theme: "dark" }),
  "a Map with a fallback": instanceWith((held) => held ?? new Map(), new Map([[1, 2]])),
  "a bigint": instanceWith((held) => held, 7n),
  "another such instance": instanceWith((held) => instanceWith((inner) => inner, held), 7),
  "a value that it caches": instanceWith((held, self) => Object.assign(self, { held }).held, 7),
  // The test runner fails on an unhandled rejection.
  "a promise that rejects": instanceWith(() => Promise.reject(new Error("not loaded"))),
  "a query, which must not run": instanceWith(() => ({ then: () => assert.fail("it ran") })),
  "a built-in's contents": new Intl.Locale("en"),
};

for (const [what, value] of Object.entries(HIDDEN)) {
  test(`an instance whose getter shows ${what} is refused`, () => {
    assert.throws(() => toJson({ value }, "/data"), {
      code: "invalid_data",
      message: /^Cannot encode \/data\/value: .* has getters but no public field/,
    });
  });
}
