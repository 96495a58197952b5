/**
 * Simulates worker processes (_pods_) that can be killed, for the tests of crash isolation. Each
 * pod runs a real client. They share a fake clock and an in-memory broker, whose `BrokerModel` decides
 * what evidence of earlier crashes a delivery carries.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import type { Clock, Delivery, SettleEntry, Subscription, Transport } from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, URN } from "../../fixtures/client.ts";
import type { BrokerModel, CrashCounters } from "./evidence.ts";

/** A published message and its current state. It is unrelated to the library's `Jobs`. */
export interface Job extends CrashCounters {
  /** The message's index in `Fleet.jobs`. */
  readonly n: number;
  readonly queue: string;
  readonly workMs: number;
  /** True if its handler kills the pod after `workMs`. */
  readonly isPoison: boolean;
  readonly publishedAtMs: number;
  /** The sort key in its queue. Lower positions are delivered first. */
  position: number;
  /** True while the message cannot be delivered, because it is in flight or delayed. */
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

const hangForever = <T>(): Promise<T> => new Promise(() => {});

/** The broker, and a factory for the pods that consume from it. */
export class Fleet {
  readonly clock: FakeClock = fakeClock();
  readonly jobs: Job[] = [];
  /** The number of pods that have been killed. */
  crashes = 0;
  /** The clients' random source, which sets the jitter of each backoff. */
  random = (): number => 0.5;
  /** Called for each new pod, to add plugins. */
  addPlugins?: (bq: BabelQueue, clock: Clock) => void;
  /** The handler's `onFinalFailure` hook. Its argument kills the pod that it runs in. */
  hook?: (kill: () => void) => unknown;
  readonly #brokerModel: BrokerModel;
  #unfinishedJobs: Job[] = [];
  #nextPosition = 0;
  /** Aborted and replaced whenever the queues change, which wakes the waiting receives. */
  #wakeup = new AbortController();

  constructor(brokerModel: BrokerModel) {
    this.#brokerModel = brokerModel;
  }

  publish(
    count: number,
    workMs: number,
    { queue = "default", isPoison = false }: Partial<Job> = {},
  ): Job[] {
    const jobs = Array.from({ length: count }, (_, index): Job => ({
      n: this.jobs.length + index,
      queue,
      workMs,
      isPoison,
      publishedAtMs: this.clock.elapsed(),
      position: this.#nextPosition++,
      isTaken: false,
      count: 0,
      crashes: 0,
      alone: 0,
    }));
    this.jobs.push(...jobs);
    this.#unfinishedJobs.push(...jobs);
    this.#wakeReceives();
    return jobs;
  }

  /**
   * Creates a pod, with concurrency 200 per queue. Once it is killed, its sleeps never finish, so
   * its receives and settles get no response.
   */
  createPod(): Pod {
    const killer = new AbortController();
    const died = Promise.withResolvers<void>();
    const held = new Map<Delivery, Job>();
    const runningAlone = new Set<Delivery>();
    const clock: Clock = {
      now: this.clock.now,
      elapsed: this.clock.elapsed,
      sleep: (ms, signal) =>
        this.clock.sleep(ms, signal).then(() => killer.signal.aborted ? hangForever() : undefined),
    };
    const kill = () => {
      if (killer.signal.aborted) return;
      killer.abort();
      this.crashes++;
      for (const [delivery, job] of held) {
        job.count++;
        job.crashes++;
        if (runningAlone.has(delivery)) job.alone++;
      }
      void this.clock.sleep(this.#brokerModel.leaseMs ?? 1).then(() => {
        for (const job of held.values()) job.isTaken = false;
        this.#wakeReceives();
      });
      died.resolve();
    };
    const { policy, capabilities = memory().capabilities } = this.#brokerModel;
    const noop = () => Promise.resolve();
    const transport: Transport = {
      name: policy.broker,
      policy,
      capabilities,
      open: noop,
      close: noop,
      [Symbol.asyncDispose]: noop,
      publish: hangForever,
      size: () => Promise.resolve({ ready: 0, delayed: 0, inFlight: 0 }),
      subscribe: (queue, { receiving }) =>
        Promise.resolve(this.#subscribe(queue, receiving, clock, held, runningAlone)),
    };
    const bq = new BabelQueue(transport, {
      clock,
      random: this.random,
      concurrency: 200,
      deadLetter: true,
      onEvent() {},
    });
    this.addPlugins?.(bq, clock);
    bq.handle(URN, async ({ n }) => {
      const job = this.jobs[Number(n)]!;
      job.startedAtMs ??= clock.elapsed();
      await clock.sleep(job.workMs);
      if (!job.isPoison) return;
      kill();
      await hangForever();
    }, this.hook ? { onFinalFailure: () => this.hook!(kill) } : {});
    return { bq, kill, died: died.promise };
  }

  #subscribe(
    queue: string,
    receiving: AbortSignal,
    clock: Clock,
    held: Map<Delivery, Job>,
    runningAlone: Set<Delivery>,
  ): Subscription {
    const kind = this.#brokerModel;
    // If the broker cannot cancel a pending receive, use a signal that never aborts.
    const cancelSignal = kind.policy.pollsOutlast ? new AbortController().signal : receiving;
    // A delivery that is settled with `leave` is requeued only when the subscription closes.
    const requeueOnClose: SettleEntry[] = [];
    const applySettlement = ({ delivery, settlement }: SettleEntry) => {
      if (settlement.kind === "leave") {
        return void requeueOnClose.push({ delivery, settlement: { kind: "return" } });
      }
      const job = held.get(delivery)!;
      held.delete(delivery);
      job.isTaken = false;
      if (settlement.kind === "release" || settlement.kind === "retry") {
        // Assume the worst case: the message returns as a delayed copy with no evidence of a crash.
        Object.assign(job, { isTaken: true, count: 0, crashes: 0, alone: 0, carried: undefined });
        void this.clock.sleep(5_000).then(() => {
          job.isTaken = false;
          this.#wakeReceives();
        });
      } else if (settlement.kind !== "return") {
        this.#finish(job, settlement.kind === "ack" ? "handled" : "dead");
      } else if (kind.requeue?.(job, delivery)) job.position = this.#nextPosition++;
    };
    const sendSettlements = async (batch: readonly SettleEntry[]) => {
      await clock.sleep(1);
      batch.forEach(applySettlement);
      this.#wakeReceives();
      return "settled" as const;
    };
    return {
      maxConcurrentReceives: 1,
      ...kind.subscription,
      ...(kind.pushes && { resize() {} }),
      runsAlone: (delivery, isAlone) =>
        Promise.resolve(void runningAlone[isAlone ? "add" : "delete"](delivery)),
      receive: async (max, waitMs) => {
        const untilMs = clock.elapsed() + waitMs;
        await clock.sleep(1);
        while (!cancelSignal.aborted) {
          // A pushing broker sends messages one by one, so the first has started when the others
          // arrive. To model that, a pod that holds nothing receives only one message.
          const jobs = this.#collectReady(queue).slice(0, kind.pushes && held.size === 0 ? 1 : max);
          if (jobs.length > 0 || clock.elapsed() >= untilMs) {
            return jobs.map((job) => {
              const delivery = this.#createDelivery(job);
              held.set(delivery, job);
              return delivery;
            });
          }
          await clock.sleep(
            untilMs - clock.elapsed(),
            AbortSignal.any([cancelSignal, this.#wakeup.signal]),
          );
        }
        return [];
      },
      settle: (batch) => Array(batch.length).fill(sendSettlements(batch)),
      close: async () => void await sendSettlements(requeueOnClose),
    };
  }

  /**
   * Returns a queue's deliverable messages in order, at most one per ordering unit. It first
   * dead-letters the messages that have reached the broker's delivery limit.
   */
  #collectReady(queue: string): Job[] {
    const { units = Infinity, maxDeliveries = Infinity } = this.#brokerModel;
    for (const job of this.#unfinishedJobs) {
      if (!job.isTaken && job.count >= maxDeliveries) this.#finish(job, "dead");
    }
    this.#unfinishedJobs = this.#unfinishedJobs.filter(({ end }) => !end).sort((a, b) =>
      a.position - b.position
    );
    // Without ordering units, `n % Infinity` is `n`, so each message forms its own group.
    const byUnit = Map.groupBy(
      this.#unfinishedJobs.filter((job) => job.queue === queue),
      ({ n }) => n % units,
    );
    return [...byUnit.values()].map(([head]) => head!).filter(({ isTaken }) => !isTaken);
  }

  #createDelivery(job: Job): Delivery {
    job.isTaken = true;
    const attempts = `${this.#brokerModel.policy.brokerCount === "body" ? job.count : 0}`;
    // Replace the start of the fixture's message id, so that each message has a unique id.
    const json = envelope({ data: `{"n":${job.n}}`, attempts }).replace(
      "6f1c2a3e",
      `${job.n}`.padStart(8, "0"),
    );
    return {
      queue: job.queue,
      body: bytes(json),
      headers: Object.create(null),
      counting: {},
      ...this.#brokerModel.evidence(job),
    };
  }

  #finish(job: Job, outcome: "handled" | "dead"): void {
    job.end ??= { as: outcome, atMs: this.clock.elapsed() };
  }

  #wakeReceives(): void {
    const previousWakeup = this.#wakeup;
    this.#wakeup = new AbortController();
    previousWakeup.abort(null);
  }
}
