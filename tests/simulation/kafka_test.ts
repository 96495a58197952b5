/**
 * Tests the offset commits and per-key order of `transports/kafka/` on an in-memory cluster, in
 * virtual time. Each seed determines one run with random failures, kills and rebalances, and
 * `kafka_history.ts` reports the rules that the run violates.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { EnvelopeCodec, systemClock } from "@bq/core/codec";
import { kafka } from "@bq/kafka";
import { bytes } from "../fixtures/bytes.ts";
import { environment, IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { Chance } from "./chance.ts";
import { Cluster, TOPIC } from "./kafka_cluster.ts";
import { simulateKafka } from "./kafka_history.ts";
import { ProcessClock, Time } from "./time.ts";

const SEED_COUNT = Number(environment("BQ_SIM_SEEDS") ?? (IS_SHORT_RUN ? 100 : 2_000));

/** Each of these disruptions and events must occur for some seed, or the test proves little. */
const REQUIRED_COVERAGE = [
  ...["start", "stop", "rebalance", "kill", "disconnect", "side by side", "full window"],
  ...["commitFailed", "writeFailed", "leaseLost", "returned", "retried", "deadLettered"],
];

test(
  "nothing is lost when Kafka commits in the background, and no key is out of order",
  async () => {
    const coveredKinds = new Set<string>();
    for (let seed = 1; seed <= SEED_COUNT; seed++) {
      const { violations, seen } = await simulateKafka(seed);
      assert.deepEqual(violations, [], `seed ${seed}: ${violations.join("; ")}`);
      for (const kind of seen) coveredKinds.add(kind);
      // The simulation runs only on microtasks, so let the real event loop run now and then.
      if (seed % 20 === 0) await systemClock.sleep(0);
    }

    const uncoveredKinds = REQUIRED_COVERAGE.filter((kind) => !coveredKinds.has(kind));
    assert.deepEqual(uncoveredKinds, [], `no seed covers: ${uncoveredKinds.join(", ")}`);
  },
  { timeoutMs: 900_000 },
);

test("with order 'key', a worker buffers 64 MiB for a busy key, and drains the topic once the key is free", async () => {
  const urn = "urn:babel:orders:created";
  // Padding with whitespace makes the body 1 MiB, but keeps it quick to parse.
  const value = bytes(EnvelopeCodec.encode(EnvelopeCodec.make(urn, {})).padEnd(2 ** 20));
  const record = {
    topic: TOPIC,
    partition: 0,
    key: bytes("a"),
    value,
    headers: [],
    timestampMs: 0,
  };
  const records = Array.from({ length: 80 }, (_, n) => ({ ...record, offset: BigInt(n) }));
  const chance = new Chance(1);
  const time = new Time(chance);
  const noFailures = { failedCommits: 0, stalledCommits: 0, failedWrites: 0 };
  const cluster = new Cluster(
    [{ records, end: 80n }],
    { time, chance, trouble: noFailures },
    () => {},
  );
  const clock = new ProcessClock(time, 0, () => 0);
  const client = cluster.client({ clock, killed: false, refusedCommits: 0, wrote: () => {} });
  const bq = new BabelQueue(kafka({ client, order: "key" }), {
    queue: TOPIC,
    concurrency: 2,
    clock,
    onEvent: () => {},
  });
  const handlerGate = Promise.withResolvers<void>();
  bq.handle(urn, () => handlerGate.promise);
  const runUntil = async (what: string, isDone: () => boolean): Promise<void> => {
    await time.drainMicrotasks();
    while (!isDone()) {
      const hasStepped = await time.step();
      assert.ok(hasStepped, `waiting for ${what}, but nothing is scheduled at ${time.nowMs} ms`);
      assert.ok(time.nowMs < 60_000, `still waiting for ${what} at ${time.nowMs} ms`);
    }
  };

  const run = bq.run();
  await runUntil("5 s to pass", () => time.nowMs > 5_000);
  // All records share one key, so one message runs. The 64 that wait for it fill the 64 MiB limit
  // on messages that wait without a handler slot.
  assert.equal(bq.health().queues[0]!.inFlight, 64 + 1);

  handlerGate.resolve();
  await runUntil("the topic to drain", () => cluster.drained);

  let isClosed = false;
  void bq.close().then(() => isClosed = true);
  await runUntil("close()", () => isClosed);
  await run;
});
