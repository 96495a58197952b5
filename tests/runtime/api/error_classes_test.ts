/**
 * Tests `instanceof` across two copies of the library's errors, as two bundles have them.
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
  for (const made of names) {
    const [near, far] = [own, other].map((copy) => Object.create(copy[made].prototype));
    for (const asked of names) {
      const expected = Object.prototype.isPrototypeOf.call(own[asked].prototype, near);
      assert.equal(far instanceof own[asked], expected, `${made} instanceof ${asked}`);
    }
  }
});

test("a subclass of the user stays exact, and other values are no instance", () => {
  class OutOfStock extends own.NonRetriableError {}
  class Foreign extends other.NonRetriableError {}
  const values: unknown[] = [
    new OutOfStock("none"),
    new own.NonRetriableError("no"),
    new Foreign("no"),
    new Error("no"),
    Object.create(null),
    null,
  ];
  assert.deepEqual({
    outOfStock: values.map((one) => one instanceof OutOfStock),
    nonRetriable: values.map((one) => one instanceof own.NonRetriableError),
  }, {
    outOfStock: [true, false, false, false, false, false],
    nonRetriable: [true, true, true, false, false, false],
  });
});
