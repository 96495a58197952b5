/**
 * Tests fair queues (`features/companion/fair/`) by running the feature simulation on fixed seeds.
 *
 * - A _rule_ is an invariant that the simulation checks (see `history.ts`). If a seed breaks one,
 *   `expectGreen` throws an error with the trace and the command that replays it.
 * - The _line_ is the backlog that fair workers keep in the companion store. They _sweep_ messages
 *   from the broker into it, and later _claim_ its entries and release them to the broker.
 * - A _fleet_ has several fair workers and more than two tenants.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { expectGreen } from "../report.ts";
import { FAIR_BROKERS } from "./brokers.ts";
import { isFairFeature, isFleetFeature, SEEDS, SHORT_SEEDS } from "./extent.ts";
import { FEATURES } from "./features.ts";
import { FIRST_FAIR_SEED, FIRST_FLEET_SEED } from "./seeds.ts";

/** A seed with a fair queue takes about five times as long to run as any other. */
const FAIR_SEEDS_PER_TEST = 250;
const SHORT_RUN_FAIR_SEEDS = 40;
const FAIR_SEEDS = SEEDS <= SHORT_SEEDS ? SHORT_RUN_FAIR_SEEDS : Math.ceil(SEEDS / 5);
const SHORT_RUN_FLEET_SEEDS = 12;
const FLEET_SEEDS = SEEDS <= SHORT_SEEDS ? SHORT_RUN_FLEET_SEEDS : Math.ceil(SEEDS / 40);

for (let offset = 0; offset < FAIR_SEEDS; offset += FAIR_SEEDS_PER_TEST) {
  const firstSeed = FIRST_FAIR_SEED + offset;
  const lastSeed = FIRST_FAIR_SEED + Math.min(FAIR_SEEDS, offset + FAIR_SEEDS_PER_TEST) - 1;
  test(
    `every rule holds for seeds ${firstSeed} to ${lastSeed}, which cover every fair-queue feature, broker and store failure`,
    async () => {
      const unseenLabels = new Set([
        ...FEATURES.filter(isFairFeature).map(({ name }) => `feature ${name}`),
        ...FAIR_BROKERS.map(({ name }) => `line moved on ${name}`),
        ...["fair", "plain"].map((kind) => `line released by a ${kind} worker`),
        ...["recovered", "uncertain", "cancelled", "crasher"].map((label) => `line ${label}`),
        ...["down", "hangs", "isFull", "isUncertain"].map((failure) =>
          `store companion ${failure}`
        ),
      ]);
      for (let seed = firstSeed; seed <= lastSeed; seed++) {
        for (const label of (await expectGreen(seed, "features")).seen) unseenLabels.delete(label);
      }
      assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
    },
    { timeoutMs: 900_000 },
  );
}

test(
  `every rule holds in ${FLEET_SEEDS} fleets with unequal, hanging and capped tenants`,
  async () => {
    const unseenLabels = new Set(
      FEATURES.filter(isFleetFeature).map(({ name }) => `feature ${name}`),
    );
    for (let seed = FIRST_FLEET_SEED; seed < FIRST_FLEET_SEED + FLEET_SEEDS; seed++) {
      for (const label of (await expectGreen(seed, "features")).seen) unseenLabels.delete(label);
    }
    assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
  },
  { timeoutMs: 900_000 },
);

test("tenants whose handlers hang do not fill the worker's look-ahead buffer", async () => {
  await expectGreen(2_000_029, "features");
});

test("a message that crashes workers is identified even if it waits for its key between crashes", async () => {
  for (const seed of [2_000_189, 2_000_221]) await expectGreen(seed, "features");
});

test("if the response to a claim is lost, its entries do not wait for the claim's lease to expire", async () => {
  await expectGreen(1_000_361, "features");
});

test("no message is repeated if a removal from the line hangs throughout a short shutdown", async () => {
  await expectGreen(1_000_233, "features");
});

test("a backlog is swept even if messages that wait for a per-key limit fill the prefetch", async () => {
  await expectGreen(1_000_564, "features");
});

test("the entries that a killed worker has added to the line keep their own turns", async () => {
  await expectGreen(1_001_489, "features");
});

test("a message may run again if its worker is killed before it withdraws a retry timer that was stored late", async () => {
  await expectGreen(1_000_753, "features");
});

test("a duplicate that waits for its twin counts against its tenant's cap", async () => {
  await expectGreen(2_000_128, "features");
});

test("three workers whose tenants keep reaching their caps leave no message behind", async () => {
  await expectGreen(2_003_395, "features");
});

test("a wait behind a busy key is still excused at the moment of the message's release", async () => {
  await expectGreen(2_500_487, "features");
});

test("a worker that stops while the line is full may requeue its buffer, although the broker counts that", async () => {
  const { seen } = await expectGreen(2_500_631, "features");
  assert.ok(seen.has("line full at a stop"), "the seed no longer produces this situation");
});

test("a worker looks past the messages that it could not move to the line", async () => {
  for (const seed of [2_500_432, 2_500_634]) await expectGreen(seed, "features");
});

test("entries that are put back do not hide behind a line whose numbering has restarted", async () => {
  await expectGreen(2_500_418, "features");
});
