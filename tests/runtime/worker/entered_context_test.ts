/**
 * Tests that an async context which user code enters with `AsyncLocalStorage.enterWith` ends with
 * its message, and that the context around the worker still reaches every handler.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { BabelQueue, memory } from "@bq/core";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const MESSAGE_COUNT = 12;

const SET_UPS: Record<string, (bq: BabelQueue, enter: () => void) => unknown> = {
  "a handler": (bq, enter) => bq.handle(URN, enter),
  "a middleware": (bq, enter) => bq.use((_, next) => (enter(), next())).handle(URN, () => {}),
  "a batch handler": (bq, enter) => bq.handleBatch(URN, enter, { maxSize: 1 }),
};

for (const [name, setUp] of Object.entries(SET_UPS)) {
  test(`the async context that ${name} enters does not reach later messages`, async () => {
    const tenant = new AsyncLocalStorage<string>();
    const seen: unknown[] = [];
    const bq = new BabelQueue(memory());
    setUp(bq, () => {
      seen.push(tenant.getStore());
      tenant.enterWith("a message's tenant");
    });
    for (let n = 0; n < MESSAGE_COUNT; n++) await bq.publish(URN, { n });

    await tenant.run("the worker's", () => bq.consume({ concurrency: 4, waitMs: 0 }));
    await bq.close();

    assert.deepEqual(seen, Array(MESSAGE_COUNT).fill("the worker's"));
  });
}
