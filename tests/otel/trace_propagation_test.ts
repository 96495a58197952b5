/**
 * Tests that `otel/plugin.ts` propagates a trace through a retry and a dead letter on the memory
 * transport. The scenario is in `carried.ts`, which the brokers' tests share.
 *
 * @module
 * @level short
 * @portable long
 */

import { memory } from "@bq/core";
import { test } from "../fixtures/harness.ts";
import { assertCarried } from "./carried.ts";

test("memory: baggage and tracestate survive a retry and a dead letter", async () => {
  await assertCarried(memory(), "orders", true);
});
