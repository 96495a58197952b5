/**
 * Tests the warning that a retry lets later messages with the same key overtake it (`retryReorders`
 * in `runtime/flow/order.ts`). The worker warns only if it otherwise keeps that key in order.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { type Traits, transportWithLatency } from "./latency_transport.ts";
import { withFlow } from "./fixture.ts";

interface Case {
  where: string;
  options?: BabelQueueOptions;
  traits?: Traits;
  warns: boolean;
}

const key = ({ data }: { data: Record<string, unknown> }): unknown => data.tenant;
/** Gives every delivery the same broker key. */
const marks = () => ({ key: "a" });
const CASES: readonly Case[] = [
  { where: "on an unordered queue", traits: { marks }, warns: false },
  { where: "with perKey: 2", options: { concurrency: { max: 4, perKey: 2, key } }, warns: false },
  { where: "with perKey: 1", options: { concurrency: { max: 4, perKey: 1, key } }, warns: true },
  { where: "in a partition with keys", traits: { ordered: true, marks }, warns: true },
  { where: "in a partition without keys", traits: { ordered: true }, warns: false },
  // In a FIFO group, later messages wait for the retry.
  {
    where: "in a FIFO group",
    traits: { ordered: true, marks, policy: { returnCounts: true } },
    warns: false,
  },
];

for (const { where, options, traits, warns } of CASES) {
  test(`two retries ${where} cause ${warns ? "one" : "no"} warning about their order`, () => {
    const { transport } = transportWithLatency(traits);
    return withFlow({ ...options, transport }, async ({ bq, clock, put, start, seen }) => {
      bq.handle(
        URN,
        (_, { attempt }) => assert.ok(attempt > 1, "the first attempt fails on purpose"),
      );
      await put("aa");
      await start();
      await clock.advance(60_000);
      assert.equal(seen.of("retried").length, 2);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), warns ? ["promiseLimited"] : []);
      assert.equal(seen.of("warning")[0]?.exception, warns ? "retryOrder" : undefined);
    });
  });
}
