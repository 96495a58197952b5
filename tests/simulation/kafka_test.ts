/**
 * Runs the Kafka simulation on fixed seeds: commits and the order of keys, under failures, kills and rebalances.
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

test("with order by key about 64 MiB wait behind a busy key, and the rest follows", async () => {
  const urn = "urn:babel:orders:created";
  // White space makes it 1 MiB, and is quick to parse.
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
  const until = async (holds: () => boolean): Promise<void> => {
    await time.pause();
    while (!holds()) assert.ok(await time.step() && time.nowMs < 60_000, "stuck");
  };
  const run = bq.run();
  await until(() => time.nowMs > 5_000);
  // One runs, and the others fill the bound of all that waits without a slot.
  assert.equal(bq.health().queues[0]!.inFlight, 64 + 1);
  busy.resolve();
  await until(() => cluster.drained);
  let closed = false;
  void bq.close().then(() => closed = true);
  await until(() => closed);
  await run;
});
