/**
 * Tests the `AsyncLocalStorage` that tracks which version of a cancelable message a handler is
 * running (`features/companion/timers/running_versions.ts`). It can slow down every
 * promise, so it must be enabled only while such a handler runs.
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

test("the storage is disabled when the last handler finishes, and works again for the next handler", async () => {
  const { disable } = AsyncLocalStorage.prototype;
  let disableCalls = 0;
  AsyncLocalStorage.prototype.disable = function (): void {
    disableCalls++;
    disable.call(this);
  };
  const handle = (id: string, until: Promise<void>): Promise<unknown> =>
    asHandlerOf([{ id, bq_version: `1-${id}` }], () => until.then(() => runningVersionOf(id)));
  try {
    for (const round of [0, 1]) {
      const gate = Promise.withResolvers<void>();
      const lastHandler = handle("a", gate.promise);
      await assert.rejects(handle("b", Promise.reject(new Error("busy"))));
      // Handler "a" is still running, so this round has not disabled the storage yet.
      assert.equal(disableCalls, round);

      gate.resolve();
      assert.deepEqual({ round, version: await lastHandler }, { round, version: "1-a" });
      assert.equal(disableCalls, round + 1);
    }
  } finally {
    AsyncLocalStorage.prototype.disable = disable;
  }
});
