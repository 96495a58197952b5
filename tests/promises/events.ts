/**
 * Implements the disruptive _events_ of the trials.
 *
 * Each event begins once a handler has reached the _gate_, where handlers wait for the command
 * `go`. The _partner_ is the fake service that the handlers call, and a _killer_ is a message that
 * kills its worker.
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
export interface TrialContext {
  readonly trial: Trial;
  readonly setUp: SetUp;
  readonly culprit: number;
  readonly ledger: Ledger;
  readonly workers: Workers;
  readonly store: RunningBroker;
  /** The proxy between the workers and the broker. */
  readonly proxy: Proxy;
  /** Publishes a few more messages, so that some are waiting however many the worker has taken. */
  publishMore(): Promise<void>;
  /**
   * Connects a publisher through the proxy. Returns a function that publishes one message, with the
   * same payload on every call.
   */
  connectPublisher(): Promise<() => Promise<void>>;
  restartBroker(): Promise<void>;
  /** Counts the messages on the queue. */
  size(): Promise<number>;
}

/** How many times an event repeats its pause or restart. */
const ROUNDS = 3;

/**
 * How long the idle worker must get nothing before the trial counts the messages that the busy
 * worker keeps. This is shorter than the lease.
 */
const IDLE_TIMEOUT_MS = 25_000;

/** How often a publisher retries after its connection is dropped. */
const PUBLISH_INTERVAL_MS = 1_000;
/** The time that the publisher has to recover. It is over two request timeouts on every broker. */
const RECOVERY_TIMEOUT_MS = 60_000;

/**
 * Publishes more messages, and waits until a stall is reported with `reason` (promise 5). A Lambda
 * function lives only during its invocations, so on Lambda this waits only for the event `cause`.
 */
async function waitForStall(context: TrialContext, cause: string, reason: string): Promise<void> {
  const { trial, ledger, publishMore } = context;
  // On a slow machine, waiting at the gate is already a stall, so only the reason may change.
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

function waitForProgress({ ledger }: TrialContext): Promise<void> {
  const goal = ledger.ended.size + 8;
  return ledger.until(
    "more messages have ended",
    () => ledger.ended.size >= goal || ledger.unfinished.length === 0,
  );
}

async function openGateAndPublish({ workers, publishMore }: TrialContext): Promise<void> {
  workers.broadcast("go");
  await publishMore();
}

/**
 * Pauses and resumes the queue `ROUNDS` times. The first pause lasts until the stall is reported.
 * Later pauses are lifted immediately, unless `stallsEveryTime` is set.
 */
async function pauseRepeatedly(context: TrialContext, stallsEveryTime: boolean): Promise<void> {
  const { ledger, workers } = context;
  workers.broadcast("pause", "go");
  await waitForStall(context, "paused", "manual");
  for (let round = 1; round < ROUNDS; round++) {
    workers.broadcast("resume");
    await waitForProgress(context);
    const pauses = ledger.events("paused").length;
    workers.broadcast("pause");
    if (stallsEveryTime) await waitForStall(context, "paused", "manual");
    await ledger.until("the worker pauses", () => ledger.events("paused").length > pauses);
  }
  workers.broadcast("resume");
}

/** Kills a worker whose handlers wait at the gate, and then each replacement that gets that far. */
async function kill(context: TrialContext, times: number): Promise<void> {
  const { ledger, workers, setUp, size } = context;
  const victim = (): number | undefined =>
    ledger.of("full").find((line) => !ledger.deaths.some(({ worker }) => worker === line.worker))
      ?.worker;
  for (let round = 0; round < times; round++) {
    await ledger.until("a worker is full", () => victim() !== undefined);
    if (setUp.commitsLater) {
      const held = ledger.heldBy(victim()!);
      await ledger.until(
        "the worker has committed its offsets",
        async () => await size() <= ledger.unfinished.length + held,
      );
    }
    await workers.kill(victim()!);
  }
  await openGateAndPublish(context);
}

/** Starts a second worker with quick handlers, and records what the first worker keeps from it. */
async function measureHoarding(context: TrialContext): Promise<void> {
  const { trial, setUp, ledger, workers } = context;
  await workers.start("go");
  await context.publishMore();
  if (setUp.assignsKeys) {
    // The second worker joins, or begins a rebalance, while the first one is busy.
    await ledger.until(
      "the second worker has connected",
      () => ledger.events("connected").some(isFromSecondWorker),
    );
    return;
  }
  const excessMessages = (): number[] => {
    const byUnit = Map.groupBy(
      ledger.unfinished,
      (n) => setUp.order === "key" ? bookingOf(n, trial).tenant : n,
    );
    return [...byUnit.values()].map(([n]) => n!).slice(trial.handlers + (setUp.keepsAhead ?? 0));
  };
  const isFair = (): boolean => excessMessages().length === 0;
  await ledger.until(
    "the second worker has handled a message",
    () => isFair() || ledger.of("done").some(isFromSecondWorker),
  );
  await ledger.reaches("the second worker has handled the rest", isFair, IDLE_TIMEOUT_MS);
  ledger.hoarded.push(...excessMessages());
}

function isFromSecondWorker({ worker }: { readonly worker: number }): boolean {
  return worker === 1;
}

/** Calls `publish` repeatedly, and returns whether any call is confirmed in time. */
async function recovers({ ledger }: TrialContext, publish: () => Promise<void>): Promise<boolean> {
  let isConfirmed = false;
  const attempt = (): void => void publish().then(() => isConfirmed = true, () => {});
  const timer = setInterval(attempt, PUBLISH_INTERVAL_MS);
  attempt();
  const endMs = Date.now() + RECOVERY_TIMEOUT_MS;
  await ledger.reaches("a publish is confirmed", () => isConfirmed || Date.now() > endMs)
    .finally(() => clearInterval(timer));
  return isConfirmed;
}

export const EVENT_RUNNERS: Readonly<
  Record<Trial["event"], (context: TrialContext) => Promise<void>>
> = {
  // With `perKey`, each pause lasts until the worker has requeued the waiting messages.
  pauses: (context) => pauseRepeatedly(context, context.trial.feature === "perKey"),
  "brief pauses": (context) => pauseRepeatedly(context, false),
  async "a 429"(context) {
    context.workers.broadcast("partner limits", "go");
    await waitForStall(context, "paused", "retryAfter");
    // An unordered message is requeued after its third 429, so wait for more pauses than that.
    const pauses = (): number => context.ledger.events("paused").length;
    const isLongLived = context.trial.setUp !== "sqs lambda";
    await context.ledger.until(
      `429 responses have paused the queue more than ${ROUNDS} times`,
      () => !isLongLived || pauses() > ROUNDS,
    );
    context.workers.broadcast("partner works");
  },
  async "clean restarts"(context) {
    const { workers } = context;
    const stopped = workers.stopOldest();
    workers.broadcast("go");
    await stopped;
    await workers.start();
    for (let round = 1; round < ROUNDS; round++) {
      await workers.start();
      await context.publishMore();
      await waitForProgress(context);
      await workers.stopOldest();
    }
  },
  async "a killer"(context) {
    const { ledger, workers, setUp, culprit } = context;
    await openGateAndPublish(context);
    if (!countsCrashes(context.trial)) {
      await ledger.until(
        "the message has killed two workers",
        () => ledger.of("kills").length >= 2,
      );
      return workers.broadcast("the killer is fixed");
    }
    if (!setUp.movesKiller) return;
    await ledger.until(
      "all messages but the killer have ended",
      () => ledger.unfinished.every((n) => n === culprit),
    );
    await ledger.until("the killer has left the queue", async () => await context.size() === 0);
    ledger.ended.add(culprit);
  },
  "a broken message": openGateAndPublish,
  async "an outage"(context) {
    const hasBreaker = context.trial.feature === "the breaker";
    context.workers.broadcast("partner fails", "go");
    await waitForStall(
      context,
      hasBreaker ? "paused" : "dependencyFailed",
      hasBreaker ? "circuitOpen" : "dependency",
    );
    context.workers.broadcast("partner works");
  },
  async "a restart of the broker"(context) {
    context.workers.broadcast("go");
    await context.restartBroker();
    await context.publishMore();
  },
  async "a kill of the store"(context) {
    const { trial, ledger, store } = context;
    await openGateAndPublish(context);
    await store.kill();
    await ledger.until(
      "the worker warns of companionDown",
      () =>
        trial.setUp === "sqs lambda" ||
        ledger.events("warning").some(({ code }) => code === "companionDown"),
    );
    await store.restart();
    await context.publishMore();
  },
  async "a long wait"(context) {
    context.workers.broadcast("partner limits for long", "go");
    await waitForStall(context, "paused", "retryAfter");
  },
  "a kill": (context) => kill(context, 1),
  "three kills": (context) => kill(context, 3),
  async "a long job"(context) {
    await measureHoarding(context);
    await openGateAndPublish(context);
  },
  async "a blocked event loop"(context) {
    await measureHoarding(context);
    context.workers.unblock();
    await openGateAndPublish(context);
  },
  // These handlers never await, so they pass the gate.
  "handlers that compute": ({ publishMore }) => publishMore(),
  async "a silent drop"(context) {
    const { ledger, proxy } = context;
    const publish = await context.connectPublisher();
    proxy.forget();
    await openGateAndPublish(context);
    const [publisherRecovered, workerRecovered] = await Promise.all([
      recovers(context, publish),
      ledger.reaches("the worker has handled every message", () => ledger.unfinished.length === 0),
    ]);
    if (!publisherRecovered) ledger.cutOff.push("publisher");
    if (!workerRecovered) ledger.cutOff.push("worker");
    // Clients notice a closed connection immediately. This lets the trial finish, so that the audit
    // can run its other checks.
    if (!publisherRecovered || !workerRecovered) proxy.cut();
  },
};
