/**
 * Tests the option `priority` (`runtime/priority/`) by running the feature simulation on fixed seeds.
 * `rules/slots.ts` checks that the queues keep to their shared slots, `rules/starts.ts` and
 * `rules/caps.ts` that they keep to their limits, and `rules/progress.ts` that free slots are used.
 * `rules/usage.ts` checks that a backlog fills its cap or quota. A history ends only when every message has.
 *
 * If a seed breaks a rule, `expectGreen` throws an error with the trace and the command that
 * replays it.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { expectGreen } from "../report.ts";
import { BROKERS } from "./brokers.ts";
import { SEEDS, SHORT_SEEDS } from "./extent.ts";
import {
  FIRST_ALL_SHARED_SEED,
  FIRST_COMBINED_SEED,
  FIRST_PRIORITY_SEED,
  storeCanBook,
} from "./seeds.ts";

const SEEDS_PER_TEST = 250;
const SHORT_RUN_PRIORITY_SEEDS = 60;
const PRIORITY_SEEDS = SEEDS <= SHORT_SEEDS ? SHORT_RUN_PRIORITY_SEEDS : Math.ceil(SEEDS / 20);

const COVERED_FEATURES = ["starvation", "key cap", "total cap", "shared limit", "batches", "kill"];

for (let offset = 0; offset < PRIORITY_SEEDS; offset += SEEDS_PER_TEST) {
  const firstSeed = FIRST_PRIORITY_SEED + offset;
  const lastSeed = FIRST_PRIORITY_SEED + Math.min(PRIORITY_SEEDS, offset + SEEDS_PER_TEST) - 1;
  test(
    `every rule holds for seeds ${firstSeed} to ${lastSeed}, which order queues on every broker, alone and with shared limits`,
    async () => {
      const unseenLabels = new Set([
        ...COVERED_FEATURES.map((name) => `feature ${name}`),
        ...BROKERS.map(({ name }) => `broker ${name}`),
        "several queues fill the slots",
      ]);
      for (let seed = firstSeed; seed <= lastSeed; seed++) {
        for (const label of (await expectGreen(seed, "features")).seen) unseenLabels.delete(label);
      }
      assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
    },
    { timeoutMs: 900_000 },
  );
}

for (const seed of [4_000_068, 4_500_063]) {
  test(`a message that ignores the order still asks for a permit of the total cap: seed ${seed}`, async () => {
    await expectGreen(seed, "features");
  });
}

const COMBINED_SEEDS = Math.ceil(PRIORITY_SEEDS / 4);

test(
  `every rule holds in ${COMBINED_SEEDS} histories with an order, a cap and a shared rate`,
  async () => {
    const unseenLabels = new Set([
      "feature fair",
      "feature key cap",
      "feature total cap",
      ...["total cap", "quota"].map((limit) => `stretch at the ${limit}`),
    ]);
    for (let seed = FIRST_COMBINED_SEED; seed < FIRST_COMBINED_SEED + COMBINED_SEEDS; seed++) {
      for (const label of (await expectGreen(seed, "features")).seen) unseenLabels.delete(label);
    }
    assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
  },
  { timeoutMs: 900_000 },
);

test(
  `every rule holds in ${COMBINED_SEEDS} histories whose rate limits are all shared`,
  async () => {
    const weightedStores = new Set<string>();
    for (let seed = FIRST_ALL_SHARED_SEED; seed < FIRST_ALL_SHARED_SEED + COMBINED_SEEDS; seed++) {
      const { seen } = await expectGreen(seed, "features");
      if (seen.has("weights")) weightedStores.add(storeCanBook(seed) ? "books" : "takes");
    }
    assert.deepEqual([...weightedStores].sort(), ["books", "takes"]);
  },
  { timeoutMs: 900_000 },
);

test("a small tenant's turn is not due while a deploy leaves no worker", async () => {
  await expectGreen(5_000_121, "features");
});

test("a key uses its cap although another key's backlog is ahead of it in a fair queue", async () => {
  const { seen } = await expectGreen(5_000_460, "features");
  assert.ok(
    seen.has("stretch at the key cap, behind another key's backlog"),
    "the seed no longer produces this situation",
  );
});

test("a fair worker does not move a message after its first crash, which would lose the count", async () => {
  await expectGreen(5_500_683, "features");
});

for (
  const [seed, title] of [
    [5_000_178, "a permit does not linger in a worker whose rate limit is used up"],
    [5_500_332, "the total permit follows a key's permit to the next worker"],
    [5_500_436, "a worker that lacks a key's permit keeps no starts for that key"],
    [5_500_275, "a lower queue holds no permit while a higher queue keeps the starts"],
    [5_000_707, "a job that is held up after its grant asks for another"],
    [5_000_924, "a queue that receives only messages of a busy key claims no slot"],
    [5_500_113, "a worker whose own rate limit is used up holds no key's permit"],
    [5_000_412, "a fair queue's refused backlog returns at the limit's full pace"],
    [5_500_220, "no shared grant is wasted on a message that a local limit refuses"],
    [5_000_082, "a fair queue's small tenant does not return behind another's refused backlog"],
    [5_500_942, "an empty higher queue claims no start when a used-up quota returns"],
    [5_000_996, "a higher queue's trickle keeps no starts for a backlog"],
  ] as const
) {
  test(`${title}: seed ${seed}`, async () => {
    await expectGreen(seed, "features");
  });
}
