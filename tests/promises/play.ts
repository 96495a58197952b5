/**
 * Runs one trial on a running broker: publishes a backlog, starts worker processes, triggers the
 * trial's event (`events.ts`), waits for every message, and audits the ledger (`audit.ts`).
 * `plan.ts` defines the terms _serial_ and _gate_.
 *
 * @module
 */

import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { type Proxy, type RunningBroker, startProxy } from "../fixtures/brokers/mod.ts";
import { eventually } from "../fixtures/harness.ts";
import { audit, excusesAllRepeats, type Finding } from "./audit.ts";
import { EVENT_RUNNERS } from "./events.ts";
import { companionOf, encryption } from "./features.ts";
import { Ledger, saveEntries } from "./ledger.ts";
import { backlogOf, bookingOf, isDelayed, traceIdOf, urnOf, URNS } from "./plan.ts";
import { bodiesOn, type Place, SET_UP_BY_NAME } from "./setups.ts";
import { transportOf } from "./transports.ts";
import { COMPANION, type Trial } from "./trial.ts";
import { Workers } from "./workers.ts";

/**
 * The latency that the proxy adds in each direction. Together with quick first messages, it makes
 * the workers prefetch. Kafka's clients bypass the proxy, except in the trial of a silent drop.
 */
const ONE_WAY_LATENCY_MS = 1;

/**
 * A running broker. If clients connect to the address that the broker advertises, as on Kafka,
 * `proxy` is a proxy whose address it advertises.
 */
export type LedgerBroker = RunningBroker & { readonly proxy?: Proxy };

/** The result of a trial. */
export interface TrialResult {
  /** The audit's failed checks. */
  readonly findings: readonly Finding[];
  /** The size of the worker's window when the first handler reached the gate. */
  readonly window: number;
}

/** Runs and audits a trial. Rejects if the trial cannot finish. */
export async function runTrial(
  trial: Trial,
  broker: LedgerBroker,
  store: RunningBroker,
): Promise<TrialResult> {
  const setUp = SET_UP_BY_NAME[trial.setUp];
  const url = setUp.url?.(broker) ?? broker.url;
  const queue = `ledger-${crypto.randomUUID()}${setUp.suffix ?? ""}`;
  const count = backlogOf(trial);
  const advertisedProxy = trial.event === "a silent drop" ? broker.proxy : undefined;
  const proxy = advertisedProxy ?? await startProxy(broker.port);
  proxy.delay(ONE_WAY_LATENCY_MS, ONE_WAY_LATENCY_MS);
  const plan = {
    trial,
    queue,
    url: setUp.isDirect && !advertisedProxy ? url : url.replace(`${broker.port}`, `${proxy.port}`),
    directUrl: url,
    storeUrl: store.url,
    goFile: fileURLToPath(new URL(`../../.out/ledger/${queue}`, import.meta.url)),
    gateAt: count / 2,
    culprit: count / 2 + 2,
  };
  const ledger = new Ledger();
  const workers = new Workers(plan, ledger);
  const place = { trial, url, queue };
  const bq = await publisherOf(place, store);
  const clients = [bq];
  const publishMore = (more = 20): Promise<void> =>
    publish(bq, trial, ledger, allocateSerials(ledger, more));
  try {
    await setUp.create?.(place);
    await publishMore(count);
    // A Lambda function does not release timers, so the publisher's client releases them.
    if (trial.feature === COMPANION && trial.setUp === "sqs lambda") {
      void (await companionAdmin(bq)).runTimers({ queues: [queue] });
    }
    await workers.start();
    if (trial.feature === "a shared limit") await workers.start();
    await ledger.until("a handler is at the gate", () => ledger.of("atGate").length > 0);
    await EVENT_RUNNERS[trial.event]({
      ...plan,
      setUp,
      ledger,
      workers,
      store,
      proxy,
      size: () => sizeOf(bq),
      publishMore,
      async connectPublisher() {
        const client = await publisherOf(plan, store);
        clients.push(client);
        await publish(client, trial, ledger, allocateSerials(ledger, 1));
        let serials: number[] | undefined;
        return () => {
          serials ??= allocateSerials(ledger, 1);
          return publish(client, trial, ledger, serials);
        };
      },
      restartBroker: () => restartOrDisconnect(place, broker, proxy, ledger, () => sizeOf(bq)),
    });
    await ledger.until("every message has ended", () => ledger.unfinished.length === 0);
    // If a killed worker had handled a message but not acknowledged it, the broker redelivers it
    // only after the lease expires.
    if (ledger.deaths.length > 0 && !excusesAllRepeats({ plan, ledger })) {
      await ledger.reaches("the queue is empty", async () => await sizeOf(bq) === 0);
    }
    await workers.stopAll();
    const left = excusesAllRepeats({ plan, ledger }) ? 0 : await countRemaining(bq);
    const records = await (setUp.records?.(place, bq) ?? bodiesOn(bq, `${queue}.dlq`));
    const findings = audit({ plan, setUp, ledger, left, records });
    if (findings.length > 0) saveEntries(ledger, `${plan.goFile}.jsonl`);
    return { findings, window: ledger.of("window").find(({ n }) => n >= plan.gateAt)!.size };
  } catch (error) {
    saveEntries(ledger, `${plan.goFile}.jsonl`);
    throw error;
  } finally {
    await workers.killAll();
    proxy.cut();
    await Promise.all(clients.map((client) => client.close()));
    if (!advertisedProxy) await proxy.close();
  }
}

async function publisherOf(place: Place, store: RunningBroker): Promise<BabelQueue> {
  const { trial, queue } = place;
  const bq = new BabelQueue(await transportOf(place), {
    queue,
    onEvent() {},
    ...await companionOf({ trial, storeUrl: store.url }),
  });
  if (trial.feature === "the plugins together") bq.use(encryption());
  return bq;
}

function allocateSerials(ledger: Ledger, count: number): number[] {
  return Array.from({ length: count }, () => ledger.published++);
}

async function publish(
  bq: BabelQueue,
  trial: Trial,
  ledger: Ledger,
  serials: readonly number[],
): Promise<void> {
  const setUp = SET_UP_BY_NAME[trial.setUp];
  const ids = await bq.publishMany(serials.map((n) => {
    const data = bookingOf(n, trial);
    return {
      message: trial.feature === "batches" ? URNS[0] : urnOf(n),
      data,
      traceId: traceIdOf(n),
      ...(setUp.order === "key" && { key: data.tenant }),
      ...(isDelayed(n, trial) && { delayMs: 700, cancelable: true }),
    };
  }));
  ids.forEach((id, at) => ledger.confirmed.set(id, serials[at]!));
}

/** Restarts the broker, or only cuts its connections if a restart would lose its messages. */
async function restartOrDisconnect(
  place: Place,
  broker: RunningBroker,
  proxy: Proxy,
  ledger: Ledger,
  probe: () => Promise<unknown>,
): Promise<void> {
  const { losesDataOnRestart, outage } = SET_UP_BY_NAME[place.trial.setUp];
  if (losesDataOnRestart) {
    proxy.refuse();
    if (outage) await outage(place);
    return proxy.resume();
  }
  await broker.restart();
  await ledger.until("the broker answers", () => probe().then(() => true, () => false));
}

async function sizeOf(bq: BabelQueue): Promise<number> {
  const { ready, delayed, inFlight } = await bq.size();
  return ready + delayed + inFlight;
}

/**
 * Counts the messages left on the queue. Waits for zero first, because some brokers' counts lag.
 */
async function countRemaining(bq: BabelQueue): Promise<number> {
  let left = 0;
  await eventually(async () => {
    left = await sizeOf(bq);
    return left === 0;
  }).catch((error) => {
    if (left === 0) throw error;
  });
  return left;
}
