/**
 * Runs the Kafka simulation on fixed seeds, to test offset commits and per-key order under
 * failures, kills and rebalances.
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
    assert.deepEqual(REQUIRED_COVERAGE.filter((kind) => !coveredKinds.has(kind)), []);
  },
  { timeoutMs: 900_000 },
);

test("with order by key about 64 MiB wait behind a busy key, and the rest follows", async () => {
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
  const trouble = { failedCommits: 0, stalledCommits: 0, failedWrites: 0 };
  const cluster = new Cluster([{ records, end: 80n }], { time, chance, trouble }, () => {});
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
  const runUntil = async (isDone: () => boolean): Promise<void> => {
    await time.drainMicrotasks();
    while (!isDone()) assert.ok(await time.step() && time.nowMs < 60_000, "stuck");
  };
  const run = bq.run();
  await runUntil(() => time.nowMs > 5_000);
  // All records share one key, so one message runs. The 64 that wait for it fill the 64 MiB limit
  // on messages that wait without a handler slot.
  assert.equal(bq.health().queues[0]!.inFlight, 64 + 1);
  handlerGate.resolve();
  await runUntil(() => cluster.drained);
  let isClosed = false;
  void bq.close().then(() => isClosed = true);
  await runUntil(() => isClosed);
  await run;
});
