/**
 * Ledgers on a Redis Cluster and on Sentinels, with TLS and passwords, through planned and unplanned failovers.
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
  startRedisCluster,
  startSentinels,
} from "../../fixtures/brokers/redis_nodes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../../fixtures/queue_fixture.ts";
import { clusterOptions, sentinelOptions } from "./nodes.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });
const PATIENT = { timeoutMs: 90_000 };
const PUBLISH_INTERVAL_MS = 20;

/**
 * Publishes to two queues in turn. A worker takes the first one all the time, and retries every tenth message. The second
 * one is read at the end, so that no message is handled before a failover can erase it.
 */
class Ledger {
  readonly confirmed: Set<number> = new Set();
  readonly handled: Set<unknown> = new Set();
  readonly failures: string[] = [];
  /** The messages that a master confirmed while its replica was cut off. */
  readonly unreplicated: Set<number> = new Set();
  uncertain = 0;
  /** Number of the next message. */
  next = 0;
  readonly #producer: BabelQueue;
  readonly #workers: readonly [live: BabelQueue, late: BabelQueue];
  readonly #queues: readonly string[];
  readonly #stop: AbortController = new AbortController();
  readonly #open: Set<Promise<unknown>> = new Set();
  #publishing: Promise<void> | undefined;

  constructor(fixture: QueueFixture, options: RedisOptions) {
    const client = (queue: string): BabelQueue => {
      const transport = redis({ ...options, retryAfterMs: 5_000 });
      const { bq } = fixture.clientOn(transport, { queue, maxAttempts: 20, deadLetter: true });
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
    this.#run(this.#workers[0]);
    this.#publishing = this.#publish();
  }

  /** Waits until a message that is published from now on is confirmed, and the worker has handled one. */
  async progress(): Promise<void> {
    const from = this.next + 20;
    const isLater = (n: unknown): boolean => Number(n) >= from;
    await eventually(() => [...this.confirmed].some(isLater), PATIENT);
    await eventually(() => [...this.handled].some(isLater), PATIENT);
  }

  /** Ends the publishes, empties both queues, and returns the confirmed messages that no handler has finished. */
  async lost(): Promise<number[]> {
    this.#stop.abort();
    await this.#publishing;
    await Promise.all(this.#open);
    this.#run(this.#workers[1]);
    await eventually(async () => {
      const sizes = await Promise.all(this.#queues.map((queue) => this.#producer.size(queue)));
      return sizes.every(({ ready, delayed, inFlight }) => !ready && !delayed && !inFlight);
    }, PATIENT);
    return [...this.confirmed].filter((n) => !this.handled.has(n));
  }

  #run(worker: BabelQueue): void {
    worker.run({ concurrency: 10 }).catch((error) => this.failures.push(error.message));
  }

  async #publish(): Promise<void> {
    const { signal } = this.#stop;
    for (; !signal.aborted; await systemClock.sleep(PUBLISH_INTERVAL_MS, signal)) {
      const n = this.next++;
      const done = this.#producer.publish(URN, { n }, { queue: this.#queues[n % 2]! }).then(
        () => this.confirmed.add(n),
        (error) =>
          error instanceof PublishUncertainError
            ? this.uncertain++
            : this.failures.push(error.message),
      ).finally(() => this.#open.delete(done));
      this.#open.add(done);
    }
  }
}

async function planned(servers: ReplicatedRedis): Promise<void> {
  const { replica } = await servers.settled();
  await servers.failOver();
  await eventually(() => replica.isMaster(), PATIENT);
}

/** The master dies while its replica is behind, and returns as a replica. */
async function crash(servers: ReplicatedRedis, ledger: Ledger, key: string): Promise<void> {
  const { master, replica } = await servers.settled();
  const replicated = new Set(ledger.confirmed);
  assert.equal(await master.ask(["SET", key, "1"], ["WAIT", 1, 30_000]), "1");
  await replica.server.pause();
  await master.ask(["CLIENT", "KILL", "TYPE", "replica"]);
  const cutAt = ledger.next;
  await eventually(() => ledger.next > cutAt + 20);
  await master.server.kill();
  for (let n = 0; n < ledger.next; n++) if (!replicated.has(n)) ledger.unreplicated.add(n);
  replica.server.resume();
  await eventually(() => replica.isMaster(), PATIENT);
  await master.server.restart();
}

/** The master stands still until its replica has taken over. */
async function freeze(servers: ReplicatedRedis): Promise<void> {
  const { master, replica } = await servers.settled();
  await master.server.pause();
  await eventually(() => replica.isMaster(), PATIENT).finally(() => master.server.resume());
}

async function setUp(kind: string): Promise<[ReplicatedRedis, RedisOptions, tag: string]> {
  if (kind === "Sentinel") {
    const servers = await startSentinels();
    return [servers, sentinelOptions(servers), ""];
  }
  const servers = await startRedisCluster();
  return [servers, clusterOptions(servers), servers.tags.pair];
}

for (const kind of ["Sentinel", "cluster"]) {
  for (const [minReplicas, layout] of [[0, "legacy"], [1, "zset"]] as const) {
    const promise = minReplicas === 0
      ? "by default, failovers lose only what the replica did not have"
      : "with minReplicas, failovers lose nothing";
    test(`${kind}: ${promise}`, async () => {
      const [servers, options, tag] = await setUp(kind);
      const fixture = new QueueFixture(tag + freshQueue());
      fixture.onClose(servers.stop);
      await fixture.run(async () => {
        const ledger = new Ledger(fixture, { ...options, minReplicas, layout });
        const blows = [
          () => planned(servers),
          () => crash(servers, ledger, `${tag}mark`),
          // A master that wakes confirms what waited in its sockets, before it learns that it was replaced.
          ...(minReplicas > 0 ? [() => freeze(servers)] : []),
        ];
        await ledger.start();
        await ledger.progress();
        for (const blow of blows) {
          await blow();
          await servers.settled();
          await ledger.progress();
        }
        const lost = await ledger.lost();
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
          assert.ok(lost.length > 0, "the crash has erased nothing, so the ledger shows nothing");
          assert.deepEqual(failures, []);
        }
      });
    }, { ignore, timeoutMs: 400_000 });
  }
}
