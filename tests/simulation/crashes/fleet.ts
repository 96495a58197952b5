/**
 * Worker processes that can die, on one simulated broker and the fake clock.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import type { Clock, Delivery, SettleEntry, Subscription, Transport } from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, URN } from "../../fixtures/client.ts";
import type { Kind, Marks } from "./evidence.ts";

/** A message, and what has become of it. */
export interface Job extends Marks {
  readonly n: number;
  readonly queue: string;
  readonly workMs: number;
  /** True when it kills its worker at the end of its work. */
  readonly isPoison: boolean;
  readonly publishedAtMs: number;
  position: number;
  isTaken: boolean;
  startedAtMs?: number;
  end?: { readonly as: "handled" | "dead"; readonly atMs: number };
}

/** A worker process. */
export interface Pod {
  readonly bq: BabelQueue;
  readonly died: Promise<void>;
  kill(): void;
}

const never = <T>(): Promise<T> => new Promise(() => {});

export class Fleet {
  readonly clock: FakeClock = fakeClock();
  readonly jobs: Job[] = [];
  crashes = 0;
  /** The jitter of each backoff. */
  random = (): number => 0.5;
  /** Adds plugins to each new process. */
  equip?: (bq: BabelQueue, clock: Clock) => void;
  /** Becomes the handler's `onFinalFailure`. It gets the function that kills its process. */
  hook?: (kill: () => void) => unknown;
  readonly #kind: Kind;
  #open: Job[] = [];
  #positions = 0;
  #change = new AbortController();

  constructor(kind: Kind) {
    this.#kind = kind;
  }

  publish(
    length: number,
    workMs: number,
    { queue = "default", isPoison = false }: Partial<Job> = {},
  ): Job[] {
    const jobs = Array.from({ length }, (_, at): Job => ({
      n: this.jobs.length + at,
      queue,
      workMs,
      isPoison,
      publishedAtMs: this.clock.elapsed(),
      position: this.#positions++,
      isTaken: false,
      count: 0,
      crashes: 0,
      alone: 0,
    }));
    this.jobs.push(...jobs);
    this.#open.push(...jobs);
    this.#changed();
    return jobs;
  }

  /** Makes a process with 200 handlers for each queue. After its death, none of its calls is answered. */
  pod(): Pod {
    const [dead, died] = [new AbortController(), Promise.withResolvers<void>()];
    const held = new Map<Delivery, Job>();
    const alone = new Set<Delivery>();
    const clock: Clock = {
      now: this.clock.now,
      elapsed: this.clock.elapsed,
      sleep: (ms, signal) =>
        this.clock.sleep(ms, signal).then(() => dead.signal.aborted ? never() : undefined),
    };
    const kill = () => {
      if (dead.signal.aborted) return;
      dead.abort();
      this.crashes++;
      for (const [delivery, job] of held) {
        job.count++;
        job.crashes++;
        if (alone.has(delivery)) job.alone++;
      }
      void this.clock.sleep(this.#kind.leaseMs ?? 1).then(() => {
        for (const job of held.values()) job.isTaken = false;
        this.#changed();
      });
      died.resolve();
    };
    const { policy, capabilities = memory().capabilities } = this.#kind;
    const done = () => Promise.resolve();
    const transport: Transport = {
      name: policy.broker,
      policy,
      capabilities,
      open: done,
      close: done,
      [Symbol.asyncDispose]: done,
      publish: never,
      size: () => Promise.resolve({ ready: 0, delayed: 0, inFlight: 0 }),
      subscribe: (queue, { receiving }) =>
        Promise.resolve(this.#subscribe(queue, receiving, clock, held, alone)),
    };
    const bq = new BabelQueue(transport, {
      clock,
      random: this.random,
      concurrency: 200,
      deadLetter: true,
      onEvent() {},
    });
    this.equip?.(bq, clock);
    bq.handle(URN, async ({ n }) => {
      const job = this.jobs[Number(n)]!;
      job.startedAtMs ??= clock.elapsed();
      await clock.sleep(job.workMs);
      if (!job.isPoison) return;
      kill();
      await never();
    }, this.hook ? { onFinalFailure: () => this.hook!(kill) } : {});
    return { bq, kill, died: died.promise };
  }

  #subscribe(
    queue: string,
    receiving: AbortSignal,
    clock: Clock,
    held: Map<Delivery, Job>,
    alone: Set<Delivery>,
  ): Subscription {
    const kind = this.#kind;
    const withdrawn = kind.policy.pollsOutlast ? new AbortController().signal : receiving;
    const left: SettleEntry[] = [];
    const settle = ({ delivery, settlement }: SettleEntry) => {
      if (settlement.kind === "leave") {
        return void left.push({ delivery, settlement: { kind: "return" } });
      }
      const job = held.get(delivery)!;
      held.delete(delivery);
      job.isTaken = false;
      if (settlement.kind === "release" || settlement.kind === "retry") {
        // At worst a deferral makes a copy that knows of no crash.
        Object.assign(job, { isTaken: true, count: 0, crashes: 0, alone: 0, carried: undefined });
        void this.clock.sleep(5_000).then(() => {
          job.isTaken = false;
          this.#changed();
        });
      } else if (settlement.kind !== "return") {
        this.#end(job, settlement.kind === "ack" ? "handled" : "dead");
      } else if (kind.requeue?.(job, delivery)) job.position = this.#positions++;
    };
    const send = async (batch: readonly SettleEntry[]) => {
      await clock.sleep(1);
      batch.forEach(settle);
      this.#changed();
      return "settled" as const;
    };
    return {
      maxConcurrentReceives: 1,
      ...kind.subscription,
      ...(kind.pushes && { resize() {} }),
      runsAlone: (delivery, isAlone) =>
        Promise.resolve(void alone[isAlone ? "add" : "delete"](delivery)),
      receive: async (max, waitMs) => {
        const untilMs = clock.elapsed() + waitMs;
        await clock.sleep(1);
        while (!withdrawn.aborted) {
          // Pushed messages come one by one, so the first has started when the others arrive.
          const jobs = this.#ready(queue).slice(0, kind.pushes && held.size === 0 ? 1 : max);
          if (jobs.length > 0 || clock.elapsed() >= untilMs) {
            return jobs.map((job) => {
              const delivery = this.#deliver(job);
              held.set(delivery, job);
              return delivery;
            });
          }
          await clock.sleep(
            untilMs - clock.elapsed(),
            AbortSignal.any([withdrawn, this.#change.signal]),
          );
        }
        return [];
      },
      settle: (batch) => Array(batch.length).fill(send(batch)),
      close: async () => void await send(left),
    };
  }

  #ready(queue: string): Job[] {
    const { units = Infinity, maxDeliveries = Infinity } = this.#kind;
    for (const job of this.#open) {
      if (!job.isTaken && job.count >= maxDeliveries) this.#end(job, "dead");
    }
    this.#open = this.#open.filter(({ end }) => !end).sort((a, b) => a.position - b.position);
    const byUnit = Map.groupBy(
      this.#open.filter((job) => job.queue === queue),
      ({ n }) => n % units,
    );
    return [...byUnit.values()].map(([head]) => head!).filter(({ isTaken }) => !isTaken);
  }

  #deliver(job: Job): Delivery {
    job.isTaken = true;
    const attempts = `${this.#kind.policy.brokerCount === "body" ? job.count : 0}`;
    const text = envelope({ data: `{"n":${job.n}}`, attempts }).replace(
      "6f1c2a3e",
      `${job.n}`.padStart(8, "0"),
    );
    return {
      queue: job.queue,
      body: bytes(text),
      headers: Object.create(null),
      counting: {},
      ...this.#kind.evidence(job),
    };
  }

  #end(job: Job, as: "handled" | "dead"): void {
    job.end ??= { as, atMs: this.clock.elapsed() };
  }

  #changed(): void {
    const change = this.#change;
    this.#change = new AbortController();
    change.abort(null);
  }
}
