/**
 * Tests that Kafka workers keep each key in order through kills, graceful stops and rebalances
 * (`transports/kafka/groups/`), with both client libraries.
 *
 * Each message has a _serial_, its position in the order of publishing. Each worker process keeps a
 * _ledger_ of when it began and finished each serial.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { scenarioTest } from "../../fixtures/chaos/fixture.ts";
import { URN, type WorkerPlan } from "../../fixtures/chaos/plan.ts";
import type { WorkerProcess } from "../../fixtures/chaos/worker.ts";
import { eventually, platformPath } from "../../fixtures/harness.ts";
import { kafkaFixture, type KafkaScenario, PARTITIONS } from "./scenario.ts";

const ignore = await absentKafka() || platformPath("bun") === null;
const fixture = kafkaFixture(ignore, brokerOfFile(ignore, () => startKafka()));
const KEYS = 60;

/** Starts workers, keeps them supplied with messages, and analyses their ledgers. */
class Load {
  readonly workers: WorkerProcess[] = [];
  readonly #scenario: KafkaScenario;
  readonly #plan: Partial<WorkerPlan>;
  #published = 0;

  constructor(scenario: KafkaScenario, plan: Partial<WorkerPlan>) {
    this.#scenario = scenario;
    this.#plan = { order: "key", concurrency: 20, handlerMs: 20, ...plan };
  }

  /** Starts a worker, and refills the backlog until that worker has handled 100 messages. */
  async addWorker(): Promise<WorkerProcess> {
    const client = this.#scenario.client();
    const starting = this.#scenario.worker(this.#plan, this.#plan.platformatic ? "bun" : "deno");
    let worker: WorkerProcess | undefined;
    await Promise.all([
      starting.then((started) => {
        worker = started;
        this.workers.push(started);
      }),
      eventually(async () => {
        const serials = Array.from(
          { length: this.#backlog < 300 ? 300 : 0 },
          () => this.#published++,
        );
        for (const n of serials) this.#scenario.expect(n);
        await client.publishMany(
          serials.map((n) => ({ message: URN, data: { n }, key: keyOf(n) })),
        );
        return worker !== undefined && worker.done.size >= 100;
      }, { timeoutMs: 60_000 }),
    ]);
    return worker!;
  }

  get #backlog(): number {
    return this.#published - this.#scenario.doneCount;
  }

  /** Returns the serials that began before the previous serial with the same key was done. */
  outOfOrder(): number[] {
    const earliestMs = { begun: new Map<number, number>(), done: new Map<number, number>() };
    for (const { step, serial, atMs } of this.workers.flatMap(({ ledger }) => ledger)) {
      const times = earliestMs[step as keyof typeof earliestMs];
      times.set(serial, Math.min(atMs, times.get(serial) ?? Infinity));
    }
    const lastSerialByKey = new Map<string, number>();
    return Array.from({ length: this.#published }, (_, n) => n).filter((n) => {
      const previous = lastSerialByKey.get(keyOf(n));
      lastSerialByKey.set(keyOf(n), n);
      // The comparison is negated so that a missing time also counts as out of order.
      return previous !== undefined &&
        !(earliestMs.begun.get(n)! >= earliestMs.done.get(previous)!);
    });
  }

  /** Returns the highest number of handlers that any one worker ran concurrently. */
  peakConcurrency(): number {
    let peak = 0;
    for (const { ledger } of this.workers) {
      let running = 0;
      for (const { step } of ledger) {
        running += step === "begun" ? 1 : -1;
        peak = Math.max(peak, running);
      }
    }
    return peak;
  }
}

/** One key is busier than the others, so that later records of other keys overtake it. */
function keyOf(n: number): string {
  return n % 20 === 0 ? "busy" : `key-${n % KEYS}`;
}

for (const platformatic of [false, true]) {
  const client = platformatic ? "@platformatic/kafka" : "kafkajs";

  scenarioTest(
    fixture,
    `nothing is lost when Kafka workers with order by key are killed, and no key is out of order: ${client}`,
    async (scenario) => {
      const load = new Load(scenario, { platformatic });
      const first = await load.addWorker();
      const second = await load.addWorker();
      await first.kill();
      const last = await load.addWorker();
      await second.kill();
      await scenario.drained();
      assert.equal((await last.stop()).code, 0);

      const { lost, dead } = await scenario.outcome();
      assert.deepEqual({ lost, dead }, { lost: [], dead: [] });
      assert.deepEqual(load.outOfOrder(), []);
      // With more handlers than partitions, records of one partition must have run concurrently.
      const peak = load.peakConcurrency();
      assert.ok(peak > PARTITIONS, `at most ${peak} handlers ran concurrently`);
    },
  );

  for (const order of ["key", "partition"] as const) {
    scenarioTest(
      fixture,
      `a rebalance and a graceful stop lose, repeat and reorder no Kafka message, with order by ${order}: ${client}`,
      async (scenario) => {
        const handlerMs = order === "key" ? 20 : 5;
        const load = new Load(scenario, { platformatic, order, handlerMs, longTimeOuts: true });
        const first = await load.addWorker();
        const second = await load.addWorker();
        assert.equal((await first.stop()).code, 0);
        await scenario.drained();
        assert.equal((await second.stop()).code, 0);
        assert.deepEqual(await scenario.outcome(), { lost: [], duplicates: [], dead: [] });
        assert.deepEqual(load.outOfOrder(), []);
      },
    );
  }
}
