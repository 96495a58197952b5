/**
 * Tests `instanceof` across two copies of the library's errors (`core/errors.ts`), as when two
 * bundles run in one process. The `?copy` import loads the module a second time.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import * as own from "../../../core/errors.ts";
import * as other from "../../../core/errors.ts?copy";
import { test } from "../../fixtures/harness.ts";

test("each error is an instance of the same classes in both copies", () => {
  const names = Object.keys(own) as (keyof typeof own)[];
  assert.notEqual(own.BabelQueueError, other.BabelQueueError);
  for (const errorClass of names) {
    const ownError = Object.create(own[errorClass].prototype);
    const otherError = Object.create(other[errorClass].prototype);
    for (const testedClass of names) {
      const expected = Object.prototype.isPrototypeOf.call(own[testedClass].prototype, ownError);
      assert.equal(
        otherError instanceof own[testedClass],
        expected,
        `${errorClass} instanceof ${testedClass} should be ${expected}`,
      );
    }
  }
});

class OutOfStock extends own.NonRetriableError {}
class Foreign extends other.NonRetriableError {}

const VALUES: readonly {
  what: string;
  value: unknown;
  outOfStock: boolean;
  nonRetriable: boolean;
}[] = [
  {
    what: "a user's subclass matches itself and its base class",
    value: new OutOfStock("none"),
    outOfStock: true,
    nonRetriable: true,
  },
  {
    what: "a base class does not match a user's subclass",
    value: new own.NonRetriableError("no"),
    outOfStock: false,
    nonRetriable: true,
  },
  {
    what: "a subclass from the other copy matches only the base class",
    value: new Foreign("no"),
    outOfStock: false,
    nonRetriable: true,
  },
  {
    what: "a plain Error matches neither class",
    value: new Error("no"),
    outOfStock: false,
    nonRetriable: false,
  },
  {
    what: "an object without a prototype matches neither class",
    value: Object.create(null),
    outOfStock: false,
    nonRetriable: false,
  },
  { what: "null matches neither class", value: null, outOfStock: false, nonRetriable: false },
];

for (const { what, value, ...expected } of VALUES) {
  test(`with instanceof, ${what}`, () => {
    assert.deepEqual({
      outOfStock: value instanceof OutOfStock,
      nonRetriable: value instanceof own.NonRetriableError,
    }, expected);
  });
}
