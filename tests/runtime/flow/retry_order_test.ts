/**
 * A retry leaves the order of its key, and the worker says so where it promises that order.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { BabelQueueOptions } from "@bq/core";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { transportWithLatency } from "./distant.ts";
import { withFlow } from "./fixture.ts";

type Case = [
  options: BabelQueueOptions,
  traits: Parameters<typeof transportWithLatency>[0],
  warns: boolean,
];

const key = ({ data }: { data: Record<string, unknown> }): unknown => data.tenant;
const marks = () => ({ key: "a" });
const CASES: Readonly<Record<string, Case>> = {
  "a worker without an order": [{}, { marks }, false],
  "perKey 2": [{ concurrency: { max: 4, perKey: 2, key } }, {}, false],
  "perKey 1": [{ concurrency: { max: 4, perKey: 1, key } }, {}, true],
  "a key of a partition": [{}, { ordered: true, marks }, true],
  "a partition without keys": [{}, { ordered: true }, false],
  "a FIFO group": [{}, { ordered: true, marks, policy: { returnCounts: true } }, false],
};

for (const [name, [options, traits, warns]] of Object.entries(CASES)) {
  test(`retries of ${name} give ${warns ? "one" : "no"} warning`, () => {
    const { transport } = transportWithLatency(traits);
    return withFlow({ ...options, transport }, async ({ bq, clock, put, start, seen }) => {
      bq.handle(URN, (_, { attempt }) => assert.ok(attempt > 1));
      await put("aa");
      await start();
      await clock.advance(60_000);
      assert.equal(seen.of("retried").length, 2);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), warns ? ["promiseLimited"] : []);
      assert.equal(seen.of("warning")[0]?.exception, warns ? "retryOrder" : undefined);
    });
  });
}
