/**
 * Runs the Kafka simulation on fixed seeds: commits and the order of keys, under failures, kills and rebalances.
 *
 * @module
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { environment, IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { simulateKafka } from "./kafka_history.ts";

const SEEDS = Number(environment("BQ_SIM_SEEDS") ?? (IS_SHORT_RUN ? 100 : 2_000));

/** What the histories must reach, or they would prove little. */
const WANTED = [
  ...["start", "stop", "rebalance", "kill", "disconnect", "side by side", "full window"],
  ...["commitFailed", "writeFailed", "leaseLost", "returned", "retried", "deadLettered"],
];

test(
  "nothing is lost when Kafka commits in the background, and no key is out of order",
  async () => {
    const reached = new Set<string>();
    for (let seed = 1; seed <= SEEDS; seed++) {
      const { violations, seen } = await simulateKafka(seed);
      assert.deepEqual(violations, [], `seed ${seed}: ${violations.join("; ")}`);
      for (const what of seen) reached.add(what);
      if (seed % 20 === 0) await systemClock.sleep(0);
    }
    assert.deepEqual(WANTED.filter((what) => !reached.has(what)), []);
  },
  { timeoutMs: 900_000 },
);
