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

const SEEDS = Number(environment("BQ_SIM_SEEDS") ?? (IS_SHORT_RUN ? 100 : 2_000));

/** Each of these must occur for at least one seed, or the test would prove little. */
const MUST_OCCUR = [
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
      for (const kind of seen) reached.add(kind);
      // The simulation runs only on microtasks, so let the real event loop run now and then.
      if (seed % 20 === 0) await systemClock.sleep(0);
    }
    assert.deepEqual(MUST_OCCUR.filter((kind) => !reached.has(kind)), []);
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
  const busy = Promise.withResolvers<void>();
  bq.handle(urn, () => busy.promise);
  const runUntil = async (isDone: () => boolean): Promise<void> => {
    await time.pause();
    while (!isDone()) assert.ok(await time.step() && time.nowMs < 60_000, "stuck");
  };
  const run = bq.run();
  await runUntil(() => time.nowMs > 5_000);
  // One message is running, and 64 more fill the 64 MiB limit on all that wait without a slot.
  assert.equal(bq.health().queues[0]!.inFlight, 64 + 1);
  busy.resolve();
  await runUntil(() => cluster.drained);
  let isClosed = false;
  void bq.close().then(() => isClosed = true);
  await runUntil(() => isClosed);
  await run;
});
