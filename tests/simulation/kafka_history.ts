/**
 * Simulates real workers on the Kafka transport. A _history_ is the simulation of one seed:
 *
 * 1. The partitions are filled with records, and one worker starts.
 * 2. Up to eight disruptions follow, such as a kill or a rebalance. Meanwhile handlers, commits and
 *    writes may fail at random.
 * 3. The failures stop, and the workers must drain the topic and close.
 *
 * The checks verify that no record is lost, handled out of order, or committed while unfinished.
 *
 * @module
 */

import { BabelQueue, describeEvent } from "@bq/core";
import { type IncomingRecord, kafka, type PartitionOffset } from "@bq/kafka";
import { Chance } from "./chance.ts";
import {
  Cluster,
  type FailureRates,
  type Log,
  type Peer,
  SESSION_MS,
  TOPIC,
} from "./kafka_cluster.ts";
import { ProcessClock, Time } from "./time.ts";

const URN = "urn:babel:orders:created";
/** The documented limit on a partition's uncommitted records. */
const COMMIT_WINDOW = 1_000;
/** A phase of a history that takes longer than this is reported as stuck. */
const PHASE_TIMEOUT_MS = 1_200_000;
/**
 * How many microtask turns pass before virtual time advances. This is above the default, because a
 * close is one long promise chain through the client, the transport kit and the driver.
 */
const MICROTASKS_PER_STEP = 96;
const NO_FAILURES: FailureRates = { failedCommits: 0, stalledCommits: 0, failedWrites: 0 };

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** A record that the group has to handle. */
interface Job {
  /** The job's index in `#jobs`, which is also its payload. */
  readonly n: number;
  readonly partition: number;
  readonly offset: bigint;
  /** The key, or `"all"`. A partition's jobs with the same unit, if any, must run in order. */
  readonly unit: string | undefined;
  /** The preceding job in the same unit. */
  readonly previous: Job | undefined;
  /** How often the job was handled, or written to a retry or dead-letter topic. */
  finished: number;
}

interface Process extends Peer {
  readonly bq: BabelQueue;
  /** Maps each job that this process has started to its count `finished` at the latest start. */
  readonly begun: Map<Job, number>;
  /** True once the client has emitted the warning `commitFailed`. */
  warned: boolean;
}

/** A history's rule violations, and the kinds of things that happened in it (for coverage). */
export interface KafkaResult {
  readonly violations: readonly string[];
  readonly seen: ReadonlySet<string>;
}

/** Simulates one seed. */
export function simulateKafka(seed: number): Promise<KafkaResult> {
  return new History(seed).play();
}

class History {
  readonly #chance: Chance;
  readonly #time: Time;
  readonly #cluster: Cluster;
  readonly #failureRates: FailureRates = { ...NO_FAILURES };
  readonly #jobs: Job[] = [];
  readonly #processes: Set<Process> = new Set();
  readonly #runs: Set<{ job: Job; process: Process; signal: AbortSignal }> = new Set();
  readonly #violations: string[] = [];
  readonly #seen: Set<string> = new Set();
  readonly #order: "key" | "partition";
  readonly #commitMode: "background" | "each";
  /** What becomes of a failed job: it is retried in the worker, dead-lettered, or sent to a tier. */
  readonly #failureRoute: "inPlace" | "deadLetter" | "retry";
  readonly #concurrency: number;
  /** True if nothing fails. Workers only start, stop and rebalance, so no job may run twice. */
  readonly #isFaultless: boolean;
  /** True if there is one partition, longer than `COMMIT_WINDOW`, and commits stall at first. */
  readonly #fillsWindow: boolean;
  #handlerFailRate = 0;
  #closingCount = 0;

  constructor(seed: number) {
    const chance = this.#chance = new Chance(seed);
    const time = this.#time = new Time(chance, MICROTASKS_PER_STEP);
    this.#fillsWindow = seed % 20 === 0;
    this.#isFaultless = !this.#fillsWindow && chance.hits(0.35);
    this.#order = chance.hits(0.65) ? "key" : "partition";
    const commitsEach = this.#order === "partition" && !this.#isFaultless &&
      !this.#fillsWindow && chance.hits(0.3);
    this.#commitMode = commitsEach ? "each" : "background";
    this.#failureRoute = chance.pick(["inPlace", "inPlace", "deadLetter", "retry"] as const);
    this.#concurrency = chance.pick([1, 3, 8, 20]);
    if (!this.#isFaultless) {
      this.#handlerFailRate = this.#fillsWindow ? 0.002 : chance.pick([0, 0.05, 0.2]);
      this.#failureRates.failedCommits = chance.pick([0, 0.1, 0.6]);
      this.#failureRates.stalledCommits = this.#fillsWindow ? 1 : chance.pick([0, 0.05]);
      this.#failureRates.failedWrites = chance.pick([0, 0.3]);
    }
    const logs = Array.from(
      { length: this.#fillsWindow ? 1 : chance.between(1, 4) },
      (_, partition) => this.#createPartitionLog(partition),
    );
    const world = { time, chance, trouble: this.#failureRates };
    this.#cluster = new Cluster(logs, world, (commit) => this.#checkCommit(commit));
  }

  async play(): Promise<KafkaResult> {
    const time = this.#time;
    this.#startWorker();
    let disruptionAtMs = this.#fillsWindow ? 20_000 : 0;
    for (let remaining = this.#chance.between(0, 8); remaining > 0; remaining--) {
      time.schedule(
        disruptionAtMs += this.#chance.pick([20, 100, 300, 1_500]),
        () => this.#disrupt(),
      );
    }
    let isHealed = false;
    time.schedule(disruptionAtMs + 3_000, () => {
      isHealed = true;
      this.#handlerFailRate = 0;
      Object.assign(this.#failureRates, NO_FAILURES);
    });
    await this.#runUntil("the queue is drained", () => isHealed && this.#cluster.drained);
    for (const process of [...this.#processes]) this.#stopWorker(process);
    await this.#runUntil("the workers have stopped", () => this.#closingCount === 0);
    for (const { n, finished } of this.#jobs) {
      if (finished === 0) this.#report(`job ${n} is lost`);
      if (finished > 1 && this.#isFaultless) this.#report(`job ${n} is repeated without a failure`);
    }
    return { violations: this.#violations, seen: this.#seen };
  }

  /** Advances virtual time until `isDone` returns true or a rule is violated. */
  async #runUntil(goal: string, isDone: () => boolean): Promise<void> {
    const endMs = this.#time.nowMs + PHASE_TIMEOUT_MS;
    await this.#time.drainMicrotasks();
    while (!isDone() && this.#violations.length === 0) {
      if (!await this.#time.step() || this.#time.nowMs > endMs) {
        this.#report(`stuck before ${goal}`);
      }
    }
  }

  /** Records a violation, up to three per history. It does not throw. */
  #report(detail: string): void {
    if (this.#violations.length < 3) this.#violations.push(`${this.#time.nowMs} ms: ${detail}`);
  }

  /**
   * Generates a partition's records and jobs. It has compaction gaps, retry copies that are meant
   * for another consumer group, and sometimes a transaction marker at its end.
   */
  #createPartitionLog(partition: number): Log {
    const chance = this.#chance;
    const keyCount = chance.pick([1, 3, 20]);
    const lastJobByUnit = new Map<string | undefined, Job>();
    const records: IncomingRecord[] = [];
    let offset = 0n;
    for (
      let remaining = this.#fillsWindow ? 1.3 * COMMIT_WINDOW : chance.between(1, 60);
      remaining > 0;
      remaining--, offset++
    ) {
      if (chance.hits(0.1)) offset += BigInt(chance.pick([1, 2, 5_000]));
      const key = chance.hits(0.1) ? null : Uint8Array.of(0x80 + chance.between(1, keyCount));
      const isForOtherGroup = chance.hits(0.05);
      const n = isForOtherGroup ? -1 : this.#jobs.length;
      const meta = { id: `id-${n}`, queue: TOPIC, lang: "go", schema_version: 1, created_at: 1 };
      const envelope = { job: URN, trace_id: "trace", data: { n }, meta, attempts: 0 };
      const value = encoder.encode(JSON.stringify(envelope));
      const headers = isForOtherGroup ? [["bq-copy-for", `${TOPIC}/others`] as const] : [];
      records.push({ topic: TOPIC, partition, offset, key, value, headers, timestampMs: 0 });
      if (isForOtherGroup) continue;
      const unit = this.#order === "key" ? key?.join() : "all";
      const previous = unit === undefined ? undefined : lastJobByUnit.get(unit);
      const job = { n, partition, offset, unit, previous, finished: 0 };
      lastJobByUnit.set(unit, job);
      this.#jobs.push(job);
    }
    return { records, end: offset + BigInt(chance.between(0, 1)) };
  }

  #disrupt(): void {
    const failureActions = this.#isFaultless ? [] : ["kill", "disconnect"];
    const action = this.#chance.pick(["start", "stop", "rebalance", ...failureActions]);
    const process = this.#chance.pick([...this.#processes]);
    if (!this.#cluster.drained) this.#seen.add(action);
    if (action === "start") this.#startWorker();
    else if (action === "rebalance") this.#cluster.rebalance();
    else if (action === "stop") this.#stopWorker(process);
    else if (action === "disconnect") this.#cluster.disconnect(process);
    else {
      this.#processes.delete(process);
      this.#cluster.kill(process);
    }
    if (this.#processes.size === 0) this.#startWorker();
  }

  #startWorker(): void {
    const clock = new ProcessClock(this.#time, 0, () => 0);
    const peer: Peer = {
      clock,
      killed: false,
      refusedCommits: 0,
      wrote: ({ value }) => {
        const { data } = JSON.parse(decoder.decode(value!)) as { data: { n: number } };
        this.#jobs[data.n]!.finished++;
      },
    };
    const transport = kafka({
      client: this.#cluster.client(peer),
      order: this.#order,
      commit: this.#commitMode,
      sessionTimeoutMs: SESSION_MS,
      ...(this.#failureRoute === "retry" && { retryTiersMs: [1_000], reinject: false }),
    });
    const bq = new BabelQueue(transport, {
      queue: TOPIC,
      clock,
      random: () => this.#chance.next(),
      maxAttempts: this.#failureRoute === "deadLetter" ? 1 : 3,
      onEvent: (event) => {
        const kind = event.type === "warning" ? event.code : event.type;
        this.#seen.add(kind);
        process.warned ||= kind === "commitFailed";
        const failureKinds = ["commitFailed", "leaseLost", "expired", "shutdownTimedOut"];
        if (this.#isFaultless && failureKinds.includes(kind)) {
          this.#report(`${describeEvent(event)}, without a failure`);
        }
      },
    });
    const begun = new Map<Job, number>();
    const process: Process = Object.assign(peer, { bq, begun, warned: false });
    bq.handle(URN, (data, { signal }) => this.#handle(process, data.n as number, signal));
    bq.run({ concurrency: this.#concurrency })
      .catch((error) => this.#report(`a worker failed: ${error}`));
    this.#processes.add(process);
  }

  #stopWorker(process: Process): void {
    this.#processes.delete(process);
    this.#closingCount++;
    const mustWarn = process.refusedCommits > 0 && this.#commitMode === "background";
    void process.bq.close().catch((error) => this.#report(`a close failed: ${error}`))
      .then(() => {
        this.#closingCount--;
        if (mustWarn && !process.warned) this.#report("a commit failed without a warning");
      });
  }

  async #handle(process: Process, n: number, signal: AbortSignal): Promise<void> {
    const job = this.#jobs[n];
    if (job === undefined) return this.#report("a copy for another group was handled");
    this.#checkHandlerStart(process, job);
    const run = { job, process, signal };
    this.#runs.add(run);
    process.begun.set(job, job.finished);
    const isSlow = !this.#isFaultless && !this.#fillsWindow && this.#chance.hits(0.02);
    const ms = isSlow ? 8_000 : this.#chance.pick(this.#fillsWindow ? [0, 0, 1] : [0, 1, 5, 40]);
    if (ms > 0) await process.clock.sleep(ms, signal);
    this.#runs.delete(run);
    signal.throwIfAborted();
    if (this.#chance.hits(this.#handlerFailRate)) throw new Error("the handler failed");
    job.finished++;
  }

  /** Checks order, concurrency and the commit window when a handler starts. */
  #checkHandlerStart(process: Process, job: Job): void {
    const { n, partition, unit, previous } = job;
    const committedOffset = this.#cluster.committed[partition]!;
    // Unless the unit's previous job is committed, it must have finished since this process last
    // started it. A run elsewhere counts too, because commit metadata may report that run.
    if (
      previous && previous.offset >= committedOffset &&
      previous.finished <= (process.begun.get(previous) ?? 0)
    ) {
      this.#report(`job ${n} is out of order: job ${previous.n} has not finished`);
    }
    const liveRuns = [...this.#runs].filter((run) => !run.signal.aborted && !run.process.killed);
    const runsInPartition = liveRuns.filter((run) => run.job.partition === partition);
    if (runsInPartition.length > 0) this.#seen.add("side by side");
    if (unit !== undefined && runsInPartition.some((run) => run.job.unit === unit)) {
      this.#report(`job ${n} runs beside another one of its unit`);
    }
    if (liveRuns.filter((run) => run.process === process).length >= this.#concurrency) {
      this.#report(`job ${n} exceeds the concurrency`);
    }
    if (!this.#fillsWindow) return;
    const firstUncommitted = this.#jobs.findIndex(({ offset }) => offset >= committedOffset);
    if (n - firstUncommitted >= COMMIT_WINDOW) {
      this.#report(`job ${n} is ${n - firstUncommitted} ahead of the commit`);
    }
    if (n - firstUncommitted >= 0.9 * COMMIT_WINDOW) this.#seen.add("full window");
  }

  #checkCommit({ partition, offset }: PartitionOffset): void {
    if (offset < this.#cluster.committed[partition]! && this.#commitMode === "background") {
      this.#report(`a commit moves partition ${partition} back`);
    }
    const skippedJob = this.#jobs.find((job) =>
      job.finished === 0 && job.partition === partition && job.offset < offset
    );
    if (skippedJob) this.#report(`a commit passes job ${skippedJob.n}, which has not finished`);
  }
}
