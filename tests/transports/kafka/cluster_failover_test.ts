/**
 * Tests the Kafka transport (`transports/kafka/`) on a replicated three-node cluster whose nodes
 * are killed, frozen and restarted. Every confirmed message must be handled, and no message whose
 * publish failed may be delivered.
 *
 * Each client library has one publisher and three workers. A _ledger_ records what happens to their
 * messages. A _tier_ is a retry topic with a fixed delay.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { BabelQueue, PublishUncertainError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { createTopics, kafka, type KafkaOptions, platformaticClient } from "@bq/kafka";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import {
  absentKafka,
  brokerOfFile,
  type KafkaTrio,
  startKafkaTrio,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { uniqueName } from "./fixture.ts";
import { withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka({ own: true });
const trio = brokerOfFile<KafkaTrio>(ignore, () => startKafkaTrio());
const LONG_WAIT = { timeoutMs: 240_000 };
const PARTITIONS = 6;
const PUBLISH_INTERVAL_MS = 100;

/** Most handlers are quick. The others run long enough to overlap with a rebalance. */
function handlerMsOf(n: number): number {
  if (n % 97 === 0) return 5_000;
  return n % 7 === 0 ? 300 : 5;
}

/** Records the publish outcome and the handling of one queue's messages, by their number `n`. */
class Ledger {
  readonly confirmed: number[] = [];
  readonly uncertain: number[] = [];
  readonly failed: number[] = [];
  /** The messages whose handler has succeeded. */
  readonly handled: Set<number> = new Set();
  /** The messages that have reached a handler. */
  readonly seen: Set<number> = new Set();
  #next = 0;

  get lost(): number[] {
    return this.confirmed.filter((n) => !this.handled.has(n));
  }

  /** Every third message succeeds only after a wait on each tier. */
  async handle(n: number, attempt: number): Promise<void> {
    this.seen.add(n);
    await systemClock.sleep(handlerMsOf(n));
    if (n % 3 === 0 && attempt < 3) throw new Error("not yet");
    this.handled.add(n);
  }

  /** Publishes with keys, without them and with delays, until the signal aborts. */
  async publish(bq: BabelQueue, signal: AbortSignal): Promise<void> {
    const publishes: Promise<unknown>[] = [];
    while (!signal.aborted) {
      const n = this.#next++;
      const options = {
        ...n % 2 === 0 && { key: `${n % 20}` },
        ...n % 5 === 0 && { delayMs: 500 },
      };
      publishes.push(
        bq.publish(SAMPLE_URN, { n }, options).then(
          () => this.confirmed.push(n),
          (error) =>
            (error instanceof PublishUncertainError ? this.uncertain : this.failed).push(n),
        ),
      );
      await systemClock.sleep(PUBLISH_INTERVAL_MS, signal);
    }
    await Promise.all(publishes);
  }

  /** Waits until a new message that needs both tiers is handled. */
  async waitForProgress(): Promise<void> {
    const from = this.#next;
    await eventually(() => [...this.handled].some((n) => n >= from && n % 3 === 0), LONG_WAIT);
  }
}

const clients: Readonly<Record<string, () => KafkaOptions>> = {
  "kafkajs": () => ({ url: trio().url }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({
      bootstrapBrokers: trio().ports.map((port) => `127.0.0.1:${port}`),
    }),
  }),
};

/** Waits until every partition has three in-sync replicas. */
async function waitForReplicasInSync(): Promise<void> {
  await withGroupFixture(trio(), {}, async ({ fixture }) => {
    await eventually(async () => {
      const admin = fixture.kafka.admin();
      try {
        await admin.connect();
        const { topics } = await admin.fetchTopicMetadata();
        return topics.flatMap(({ partitions }) => partitions as { isr: number[] }[])
          .every(({ isr }) => isr.length === 3);
      } finally {
        await admin.disconnect();
      }
    }, LONG_WAIT);
  });
}

test(
  "a three-node cluster loses no confirmed message in a kill, a freeze and a rolling restart, with both clients",
  async () => {
    const { nodes, url } = trio();
    const retryTiersMs = [500, 2_000];
    const stop = new AbortController();
    const opened: BabelQueue[] = [];
    const running: Promise<unknown>[] = [];
    const publishing: Promise<void>[] = [];
    const ledgers = new Map<string, Ledger>();
    const waitForProgress = () =>
      Promise.all([...ledgers.values()].map((ledger) => ledger.waitForProgress()));
    try {
      for (const [name, connectionOptions] of Object.entries(clients)) {
        const queue = uniqueName();
        const ledger = new Ledger();
        const size = { partitions: PARTITIONS, replicas: 3 };
        await eventually(() => createTopics({ url, retryTiersMs }, [queue], size), LONG_WAIT);
        const groups = { groupId: uniqueName("group"), reinjectGroupId: uniqueName("reinject") };
        const [publisher, ...workers] = [0, 1, 2, 3].map(() =>
          new BabelQueue(kafka({ ...connectionOptions(), ...groups, retryTiersMs }), {
            queue,
            maxAttempts: 5,
            deadLetter: true,
            onEvent() {},
          })
        );
        opened.push(publisher!, ...workers);
        for (const worker of workers) {
          worker.handle(SAMPLE_URN, ({ n }, { attempt }) => ledger.handle(Number(n), attempt));
          running.push(
            worker.run({ concurrency: PARTITIONS }).then(() => undefined, (error) => error),
          );
        }
        publishing.push(ledger.publish(publisher!, stop.signal));
        ledgers.set(name, ledger);
      }
      await waitForProgress();

      // Kill one node.
      await nodes[1]!.kill();
      await waitForProgress();
      await nodes[1]!.restart();
      await waitForReplicasInSync();

      // Freeze the node that is the first host of the URL.
      await nodes[0]!.pause();
      await waitForProgress();
      await nodes[0]!.resume();
      await waitForReplicasInSync();

      // Restart the nodes one after another.
      for (const node of nodes) {
        await node.restart();
        await waitForReplicasInSync();
      }
      await waitForProgress();

      stop.abort();
      await Promise.all(publishing);
      for (const [name, ledger] of ledgers) {
        const { confirmed, uncertain, failed, seen } = ledger;
        await eventually(
          () => assert.deepEqual(ledger.lost, [], `${name} lost the messages ${ledger.lost}`),
          LONG_WAIT,
        );
        const failedButDelivered = failed.filter((n) => seen.has(n));
        assert.deepEqual(
          failedButDelivered,
          [],
          `${name} delivered ${failedButDelivered}, whose publishes had failed`,
        );
        console.log(
          `${name}: ${confirmed.length} confirmed, ${uncertain.length} uncertain, ${failed.length} failed`,
        );
      }
    } finally {
      stop.abort();
      await Promise.all(opened.map((bq) => bq.close()));
    }
    const workerErrors = (await Promise.all(running)).filter((error) => error !== undefined);
    assert.deepEqual(workerErrors, []);
  },
  { ignore, timeoutMs: 1_200_000 },
);
