/**
 * The async context that tells a handler's own publish is switched on only while such a handler runs.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import {
  asHandlerOf,
  runningVersionOf,
} from "../../../features/companion/timers/running_versions.ts";
import { test } from "../../fixtures/harness.ts";

test("the context is disabled after the last handler, and works again for the next", async () => {
  const { disable } = AsyncLocalStorage.prototype;
  let disabled = 0;
  AsyncLocalStorage.prototype.disable = function (): void {
    disabled++;
    disable.call(this);
  };
  const handle = (id: string, until: Promise<void>): Promise<unknown> =>
    asHandlerOf([{ id, bq_version: `1-${id}` }], () => until.then(() => runningVersionOf(id)));
  try {
    for (const round of [0, 1]) {
      const gate = Promise.withResolvers<void>();
      const long = handle("a", gate.promise);
      await assert.rejects(handle("b", Promise.reject(new Error("busy"))));
      assert.equal(disabled, round);
      gate.resolve();
      assert.deepEqual(
        { version: await long, disabled },
        { version: "1-a", disabled: round + 1 },
      );
    }
  } finally {
    AsyncLocalStorage.prototype.disable = disable;
  }
});
