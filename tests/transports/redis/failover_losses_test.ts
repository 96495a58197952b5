/**
 * Tests which messages survive failovers on a Redis Cluster and with Sentinels
 * (`transports/redis/clients/`), using TLS and passwords.
 *
 * A _ledger_ records the numbered messages that were confirmed and handled. A message is _lost_ if
 * its publish was confirmed, but no handler finished it.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { type BabelQueue, PublishUncertainError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisOptions } from "@bq/redis";
import { absentRedis } from "../../fixtures/brokers/mod.ts";
import {
  type ReplicatedRedis,
  type RunningRedisCluster,
  type RunningSentinels,
  startRedisCluster,
  startSentinels,
} from "../../fixtures/brokers/redis_nodes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../../fixtures/queue_fixture.ts";
import { clusterOptions, sentinelOptions } from "./nodes.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });
const LONG_WAIT = { timeoutMs: 90_000 };
const PUBLISH_INTERVAL_MS = 20;

/**
 * Publishes to two queues alternately. The live worker consumes the first queue throughout. The
 * late worker consumes the second only at the end, so that its messages are not handled before a
 * failover can erase them. Every tenth message fails once, and is retried.
 */
class Ledger {
  readonly confirmed: Set<number> = new Set();
  readonly handled: Set<unknown> = new Set();
  readonly failures: string[] = [];
  /** The messages sent before the crash that are not known to have reached the replica. */
  readonly unreplicated: Set<number> = new Set();
  uncertain = 0;
  /** Number of the next message. */
  next = 0;
  readonly #producer: BabelQueue;
  readonly #workers: readonly [live: BabelQueue, late: BabelQueue];
  readonly #queues: readonly string[];
  readonly #stop: AbortController = new AbortController();
  readonly #pendingPublishes: Set<Promise<unknown>> = new Set();
  #publishing: Promise<void> | undefined;

  constructor(fixture: QueueFixture, options: RedisOptions) {
    const client = (queue: string): BabelQueue => {
      const transport = redis({ ...options, retryAfterMs: 5_000 });
      const { bq } = fixture.clientOn(transport, { queue, maxAttempts: 20, retry: { baseMs: 0 } });
      bq.handle(URN, ({ n }, { attempt }) => {
        if (attempt === 1 && Number(n) % 10 === 0) throw new Error("once more");
        this.handled.add(n);
      });
      return bq;
    };
    this.#queues = [fixture.queue, `${fixture.queue}-late`];
    this.#producer = client(fixture.queue);
    this.#workers = [client(this.#queues[0]!), client(this.#queues[1]!)];
    fixture.onClose(() => this.#stop.abort());
  }

  async start(): Promise<void> {
    await this.#producer.connect();
    this.#startWorker(this.#workers[0]);
    this.#publishing = this.#publishUntilStopped();
  }

  /** Waits until new messages are both confirmed and handled. The 20 messages are a margin. */
  async waitForProgress(): Promise<void> {
    const from = this.next + 20;
    const isLater = (n: unknown): boolean => Number(n) >= from;
    await eventually(() => [...this.confirmed].some(isLater), LONG_WAIT);
    await eventually(() => [...this.handled].some(isLater), LONG_WAIT);
  }

  /** Stops publishing, drains both queues, and returns the lost messages. */
  async drainAndFindLost(): Promise<number[]> {
    this.#stop.abort();
    await this.#publishing;
    await Promise.all(this.#pendingPublishes);
    this.#startWorker(this.#workers[1]);
    await eventually(async () => {
      const sizes = await Promise.all(this.#queues.map((queue) => this.#producer.size(queue)));
      return sizes.every(({ ready, delayed, inFlight }) => !ready && !delayed && !inFlight);
    }, LONG_WAIT);
    return [...this.confirmed].filter((n) => !this.handled.has(n));
  }

  #startWorker(worker: BabelQueue): void {
    worker.run({ concurrency: 10 }).catch((error) => this.failures.push(error.message));
  }

  async #publishUntilStopped(): Promise<void> {
    const { signal } = this.#stop;
    while (!signal.aborted) {
      const n = this.next++;
      const done = this.#producer.publish(URN, { n }, { queue: this.#queues[n % 2]! }).then(
        () => this.confirmed.add(n),
        (error) =>
          error instanceof PublishUncertainError
            ? this.uncertain++
            : this.failures.push(error.message),
      ).finally(() => this.#pendingPublishes.delete(done));
      this.#pendingPublishes.add(done);
      await systemClock.sleep(PUBLISH_INTERVAL_MS, signal);
    }
  }
}

async function failOverManually(servers: ReplicatedRedis): Promise<void> {
  const { replica } = await servers.settled();
  await servers.failOver();
  await eventually(() => replica.isMaster(), LONG_WAIT);
}

/** Kills the master while its replica is lagging, and restarts it after the failover. */
async function crashMaster(servers: ReplicatedRedis, ledger: Ledger, key: string): Promise<void> {
  const { master, replica } = await servers.settled();
  // Once the replica acknowledges a new write, it has every message that was confirmed before.
  const replicated = new Set(ledger.confirmed);
  assert.equal(await master.ask(["SET", key, "1"], ["WAIT", 1, 30_000]), "1");

  // Publishing continues while the replica is cut off, and then the master dies.
  await replica.server.pause();
  await master.ask(["CLIENT", "KILL", "TYPE", "replica"]);
  const cutAt = ledger.next;
  await eventually(() => ledger.next > cutAt + 20);
  await master.server.kill();
  for (let n = 0; n < ledger.next; n++) if (!replicated.has(n)) ledger.unreplicated.add(n);
  replica.server.resume();
  await eventually(() => replica.isMaster(), LONG_WAIT);
  await master.server.restart();
}

/** Suspends the master's process until its replica has taken over. */
async function freezeMaster(servers: ReplicatedRedis): Promise<void> {
  const { master, replica } = await servers.settled();
  await master.server.pause();
  await eventually(() => replica.isMaster(), LONG_WAIT).finally(() => master.server.resume());
}

async function setUp(
  kind: string,
): Promise<
  { servers: RunningRedisCluster | RunningSentinels; options: RedisOptions; hashTag: string }
> {
  if (kind === "Sentinel") {
    const servers = await startSentinels();
    return { servers, options: sentinelOptions(servers), hashTag: "" };
  }
  const servers = await startRedisCluster();
  return { servers, options: clusterOptions(servers), hashTag: servers.tags.pair };
}

for (const kind of ["Sentinel", "cluster"]) {
  for (
    const { minReplicas, layout } of [
      { minReplicas: 0, layout: "legacy" },
      { minReplicas: 1, layout: "zset" },
    ] as const
  ) {
    const guarantee = minReplicas === 0
      ? "with minReplicas 0, failovers lose only what the replica did not have"
      : "with minReplicas, failovers lose nothing";
    test(`${kind}: ${guarantee}`, async () => {
      const { servers, options, hashTag } = await setUp(kind);
      const fixture = new QueueFixture(hashTag + freshQueue());
      fixture.onClose(servers.stop);
      await fixture.run(async () => {
        const ledger = new Ledger(fixture, { ...options, minReplicas, layout });
        const failovers = [
          () => failOverManually(servers),
          () => crashMaster(servers, ledger, `${hashTag}mark`),
          // A resumed master confirms the writes waiting in its sockets before it learns that it
          // was replaced, so a freeze is safe only with `minReplicas`.
          ...(minReplicas > 0 ? [() => freezeMaster(servers)] : []),
        ];
        await ledger.start();
        await ledger.waitForProgress();
        for (const failOver of failovers) {
          await failOver();
          await servers.settled();
          await ledger.waitForProgress();
        }

        const lost = await ledger.drainAndFindLost();
        const { confirmed, uncertain, failures, unreplicated } = ledger;
        console.log(`${confirmed.size} confirmed, ${uncertain} uncertain, ${lost.length} lost`);
        if (minReplicas > 0) {
          assert.deepEqual(lost, []);
          // A publish may run out of time while the new master waits for its replica.
          assert.deepEqual(
            failures.filter((text) => !/Cannot (write to|reach) Redis/.test(text)),
            [],
          );
        } else {
          assert.deepEqual(lost.filter((n) => !unreplicated.has(n)), []);
          assert.ok(lost.length > 0, "the crash lost no message, so this run proves nothing");
          assert.deepEqual(failures, []);
        }
      });
    }, { ignore, timeoutMs: 400_000 });
  }
}

/** Replaces the launcher's quick failure detection with the settings that Redis ships with. */
async function useStockTimings(servers: RunningRedisCluster | RunningSentinels): Promise<void> {
  if ("sentinels" in servers) {
    const settings = ["down-after-milliseconds", 30_000, "failover-timeout", 180_000];
    for (const sentinel of servers.sentinels) {
      await sentinel.ask(["SENTINEL", "SET", servers.name, ...settings]);
    }
    return;
  }
  for (const node of servers.nodes) {
    await node.ask(
      ["CONFIG", "SET", "cluster-node-timeout", 15_000],
      ["CONFIG", "SET", "cluster-replica-validity-factor", 10],
      ["CONFIG", "SET", "cluster-require-full-coverage", "yes"],
    );
  }
}

for (const kind of ["Sentinel", "cluster"]) {
  test(
    `${kind}: with stock timings and no option, a crash of the master loses nothing`,
    async () => {
      const { servers, options, hashTag } = await setUp(kind);
      const fixture = new QueueFixture(hashTag + freshQueue());
      fixture.onClose(servers.stop);
      await fixture.run(async () => {
        await useStockTimings(servers);
        const { master, replica } = await servers.settled();
        const ledger = new Ledger(fixture, options);
        await ledger.start();
        await ledger.waitForProgress();
        await master.server.kill();
        await eventually(() => replica.isMaster(), LONG_WAIT);
        await ledger.waitForProgress();

        // The late worker has yet to connect, and knows only this node of the cluster.
        await master.server.restart();
        assert.deepEqual(await ledger.drainAndFindLost(), []);
        // The outage can outlast a publish's timeout, but must not end a worker.
        assert.deepEqual(
          ledger.failures.filter((text) => !/Cannot (publish|reach)/.test(text)),
          [],
        );
      });
    },
    { ignore, timeoutMs: 400_000 },
  );
}
