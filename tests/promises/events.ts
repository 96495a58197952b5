/**
 * What happens to the workers of a trial. Each event begins while handlers wait at the gate and the worker is full.
 *
 * @module
 */

import type { Proxy, RunningBroker } from "../fixtures/brokers/mod.ts";
import type { Ledger } from "./ledger.ts";
import { bookingOf } from "./plan.ts";
import { countsCrashes, type SetUp } from "./setups.ts";
import type { Trial } from "./trial.ts";
import type { Workers } from "./workers.ts";

/** A running trial, as an event sees it. */
export interface Stage {
  readonly trial: Trial;
  readonly setUp: SetUp;
  readonly culprit: number;
  readonly ledger: Ledger;
  readonly workers: Workers;
  readonly store: RunningBroker;
  /** The workers reach the broker through it. */
  readonly proxy: Proxy;
  /** Publishes a few more messages, so that some wait whatever the worker has taken. */
  publishMore(): Promise<void>;
  /** Connects a publisher through the proxy. Returns a function that publishes one message, the same at each call. */
  connectPublisher(): Promise<() => Promise<void>>;
  restartBroker(): Promise<void>;
  /** Counts the messages on the queue. */
  size(): Promise<number>;
}

const ROUNDS = 3;

/**
 * The time for which an idle worker must get nothing before the ledger counts what the busy one keeps, in
 * milliseconds. It is below the lease.
 */
const IDLE_TIMEOUT_MS = 25_000;

/** A publisher whose connection was dropped tries again at this interval, in milliseconds. */
const PUBLISH_INTERVAL_MS = 1_000;
/** It counts as cut off after this time, which is over two timeouts of a request on each broker. */
const RECOVERY_TIMEOUT_MS = 60_000;

/** Promise 5. A function of Lambda lives only during its calls, so there the trial waits for the cause alone. */
async function stalls(stage: Stage, cause: string, reason: string): Promise<void> {
  const { trial, ledger, publishMore } = stage;
  // On a slow machine, the wait at the gate is a stall already.
  const reports = (): number =>
    [...ledger.of("stall"), ...ledger.of("stallChanged")].filter((line) => line.reason === reason)
      .length;
  const before = reports();
  await publishMore();
  await ledger.until(
    `the stall is reported as ${reason}`,
    () => trial.setUp === "sqs lambda" ? ledger.events(cause).length > 0 : reports() > before,
  );
}

function someMoreEnd({ ledger }: Stage): Promise<void> {
  const goal = ledger.ended.size + 8;
  return ledger.until("work goes on", () => ledger.ended.size >= goal || ledger.open.length === 0);
}

async function go({ workers, publishMore }: Stage): Promise<void> {
  workers.tell("go");
  await publishMore();
}

/** Pauses until the stall is reported. The later pauses end at once, unless each one `lasts`. */
async function pause(stage: Stage, lasts: boolean): Promise<void> {
  const { ledger, workers } = stage;
  workers.tell("pause", "go");
  await stalls(stage, "paused", "manual");
  for (let round = 1; round < ROUNDS; round++) {
    workers.tell("resume");
    await someMoreEnd(stage);
    const pauses = ledger.events("paused").length;
    workers.tell("pause");
    if (lasts) await stalls(stage, "paused", "manual");
    await ledger.until("it pauses", () => ledger.events("paused").length > pauses);
  }
  workers.tell("resume");
}

/** Kills a worker whose handlers wait at the gate, and then each successor that has got so far. */
async function kill(stage: Stage, times: number): Promise<void> {
  const { ledger, workers, setUp, size } = stage;
  const victim = (): number | undefined =>
    ledger.of("full").find((line) => !ledger.deaths.some(({ worker }) => worker === line.worker))
      ?.worker;
  for (let round = 0; round < times; round++) {
    await ledger.until("a worker is full", () => victim() !== undefined);
    if (setUp.commitsLater) {
      const held = ledger.heldBy(victim()!);
      await ledger.until("it has committed", async () => await size() <= ledger.open.length + held);
    }
    await workers.kill(victim()!);
  }
  await go(stage);
}

/** Starts a second worker whose jobs are quick, and counts what the first one keeps from it. */
async function helpBusyWorker(stage: Stage): Promise<void> {
  const { trial, setUp, ledger, workers } = stage;
  await workers.start("go");
  await stage.publishMore();
  if (setUp.assignsKeys) {
    // The second worker joins, or begins a rebalance, while the first one is busy.
    await ledger.until("it has connected", () => ledger.events("connected").some(isSecond));
    return;
  }
  const beyondShare = (): number[] => {
    const byUnit = Map.groupBy(
      ledger.open,
      (n) => setUp.order === "key" ? bookingOf(n, trial).tenant : n,
    );
    return [...byUnit.values()].map(([n]) => n!).slice(trial.handlers + (setUp.keepsAhead ?? 0));
  };
  const isFair = (): boolean => beyondShare().length === 0;
  await ledger.until("the second worker works", () => isFair() || ledger.of("done").some(isSecond));
  await ledger.reaches("the second worker has handled the rest", isFair, IDLE_TIMEOUT_MS);
  ledger.hoarded.push(...beyondShare());
}

function isSecond({ worker }: { readonly worker: number }): boolean {
  return worker === 1;
}

/** Returns true when one of the repeated calls of `publish` is confirmed. */
async function recovers({ ledger }: Stage, publish: () => Promise<void>): Promise<boolean> {
  let isConfirmed = false;
  const attempt = (): void => void publish().then(() => isConfirmed = true, () => {});
  const timer = setInterval(attempt, PUBLISH_INTERVAL_MS);
  attempt();
  const endMs = Date.now() + RECOVERY_TIMEOUT_MS;
  await ledger.reaches("a publish is confirmed", () => isConfirmed || Date.now() > endMs)
    .finally(() => clearInterval(timer));
  return isConfirmed;
}

export const PLAY: Readonly<Record<Trial["event"], (stage: Stage) => Promise<void>>> = {
  // With `perKey`, each pause lasts until the worker has requeued what waits.
  pauses: (stage) => pause(stage, stage.trial.feature === "perKey"),
  "brief pauses": (stage) => pause(stage, false),
  async "a 429"(stage) {
    stage.workers.tell("partner limits", "go");
    await stalls(stage, "paused", "retryAfter");
    // A message without an order goes back after its third one.
    const pauses = (): number => stage.ledger.events("paused").length;
    const isResident = stage.trial.setUp !== "sqs lambda";
    await stage.ledger.until(
      "the partner has refused often",
      () => !isResident || pauses() > ROUNDS,
    );
    stage.workers.tell("partner works");
  },
  async "clean restarts"(stage) {
    const { workers } = stage;
    const stopped = workers.stopOldest();
    workers.tell("go");
    await stopped;
    await workers.start();
    for (let round = 1; round < ROUNDS; round++) {
      await workers.start();
      await stage.publishMore();
      await someMoreEnd(stage);
      await workers.stopOldest();
    }
  },
  async "a killer"(stage) {
    const { ledger, workers, setUp, culprit } = stage;
    await go(stage);
    if (!countsCrashes(stage.trial)) {
      await ledger.until("it has killed twice", () => ledger.of("kills").length >= 2);
      return workers.tell("the killer is mended");
    }
    if (!setUp.movesKiller) return;
    await ledger.until("the others have ended", () => ledger.open.every((n) => n === culprit));
    await ledger.until("the killer has left the queue", async () => await stage.size() === 0);
    ledger.ended.add(culprit);
  },
  "a broken message": go,
  async "an outage"(stage) {
    const hasBreaker = stage.trial.feature === "the breaker";
    stage.workers.tell("partner fails", "go");
    await stalls(
      stage,
      hasBreaker ? "paused" : "dependencyFailed",
      hasBreaker ? "circuitOpen" : "dependency",
    );
    stage.workers.tell("partner works");
  },
  async "a restart of the broker"(stage) {
    stage.workers.tell("go");
    await stage.restartBroker();
    await stage.publishMore();
  },
  async "a kill of the store"(stage) {
    const { trial, ledger, store } = stage;
    await go(stage);
    await store.kill();
    await ledger.until(
      "the worker has noticed",
      () =>
        trial.setUp === "sqs lambda" ||
        ledger.events("warning").some(({ code }) => code === "companionDown"),
    );
    await store.restart();
    await stage.publishMore();
  },
  async "a long wait"(stage) {
    stage.workers.tell("partner limits for long", "go");
    await stalls(stage, "paused", "retryAfter");
  },
  "a kill": (stage) => kill(stage, 1),
  "three kills": (stage) => kill(stage, 3),
  async "a long job"(stage) {
    await helpBusyWorker(stage);
    await go(stage);
  },
  async "a blocked event loop"(stage) {
    await helpBusyWorker(stage);
    stage.workers.unblock();
    await go(stage);
  },
  // These handlers never await, so they pass the gate.
  "handlers that compute": ({ publishMore }) => publishMore(),
  async "a silent drop"(stage) {
    const { ledger, proxy } = stage;
    const publish = await stage.connectPublisher();
    proxy.forget();
    await go(stage);
    const [publishes, works] = await Promise.all([
      recovers(stage, publish),
      ledger.reaches("the worker goes on", () => ledger.open.length === 0),
    ]);
    if (!publishes) ledger.cutOff.push("publisher");
    if (!works) ledger.cutOff.push("worker");
    // A cut is noticed at once, so that the other checks still see a whole trial.
    if (!publishes || !works) proxy.cut();
  },
};
