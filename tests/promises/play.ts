/**
 * Plays one trial on a running broker.
 *
 * @module
 */

import { mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { type Proxy, type RunningBroker, startProxy } from "../fixtures/brokers/mod.ts";
import { eventually } from "../fixtures/harness.ts";
import { audit, type Finding, lostConnection } from "./audit.ts";
import { PLAY } from "./events.ts";
import { companionOf, encryption } from "./features.ts";
import { Ledger } from "./ledger.ts";
import { backlogOf, bookingOf, isDelayed, traceIdOf, urnOf, URNS } from "./plan.ts";
import { bodiesOn, type Place, SET_UP_BY_NAME } from "./setups.ts";
import { transportOf } from "./transports.ts";
import { COMPANION, type Trial } from "./trial.ts";
import { Workers } from "./workers.ts";

/** Each way between a worker and its broker takes this long, so that the window opens, in milliseconds. */
const ONE_WAY_MS = 1;

/** A broker. Where its clients follow the address that it advertises, it comes with a proxy that it advertises. */
export type LedgerBroker = RunningBroker & { readonly proxy?: Proxy };

/** The result of a trial. */
export interface Played {
  /** The checks that it has failed. */
  readonly findings: readonly Finding[];
  /** The size of the window when its event began. */
  readonly window: number;
}

/** Plays a trial. It rejects for one that does not end. */
export async function runTrial(
  trial: Trial,
  broker: LedgerBroker,
  store: RunningBroker,
): Promise<Played> {
  const setUp = SET_UP_BY_NAME[trial.setUp];
  const url = setUp.url?.(broker) ?? broker.url;
  const queue = `ledger-${crypto.randomUUID()}${setUp.suffix ?? ""}`;
  const count = backlogOf(trial);
  const advertised = trial.event === "a silent drop" ? broker.proxy : undefined;
  const proxy = advertised ?? await startProxy(broker.port);
  proxy.delay(ONE_WAY_MS, ONE_WAY_MS);
  const plan = {
    trial,
    queue,
    url: setUp.isDirect && !advertised ? url : url.replace(`${broker.port}`, `${proxy.port}`),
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
  const publishMore = (more = 20): Promise<void> => publish(bq, trial, ledger, next(ledger, more));
  try {
    await setUp.create?.(place);
    await publishMore(count);
    // A function of Lambda releases no timers.
    if (trial.feature === COMPANION && trial.setUp === "sqs lambda") {
      void (await companionAdmin(bq)).runTimers({ queues: [queue] });
    }
    await workers.start();
    if (trial.feature === "a shared limit") await workers.start();
    await ledger.until("a handler is at the gate", () => ledger.of("atGate").length > 0);
    await PLAY[trial.event]({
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
        await publish(client, trial, ledger, next(ledger, 1));
        let serials: number[] | undefined;
        return () => publish(client, trial, ledger, serials ??= next(ledger, 1));
      },
      restartBroker: () => restart(place, broker, proxy, ledger, () => sizeOf(bq)),
    });
    await ledger.until("every message has ended", () => ledger.open.length === 0);
    // What a killed worker had handled and not acknowledged comes again only after its lease.
    if (ledger.deaths.length > 0 && !lostConnection({ plan, ledger })) {
      await ledger.reaches("the queue is empty", async () => await sizeOf(bq) === 0);
    }
    await workers.stopAll();
    const left = lostConnection({ plan, ledger }) ? 0 : await leftOn(bq);
    const records = await (setUp.records?.(place, bq) ?? bodiesOn(bq, `${queue}.dlq`));
    const findings = audit({ plan, setUp, ledger, left, records });
    if (findings.length > 0) keep(ledger, `${plan.goFile}.jsonl`);
    return { findings, window: ledger.of("window").find(({ n }) => n >= plan.gateAt)!.size };
  } catch (error) {
    keep(ledger, `${plan.goFile}.jsonl`);
    throw error;
  } finally {
    await workers.killAll();
    proxy.cut();
    await Promise.all(clients.map((client) => client.close()));
    if (!advertised) await proxy.close();
  }
}

/** Saves the entries of a failed trial, because a rare failure may not come again. */
function keep({ lines }: Ledger, file: string): void {
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  console.log(`the entries of this trial are in ${file}`);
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

/** Returns unused serials. */
function next(ledger: Ledger, count: number): number[] {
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

async function restart(
  place: Place,
  broker: RunningBroker,
  proxy: Proxy,
  ledger: Ledger,
  ask: () => Promise<unknown>,
): Promise<void> {
  const { forgets, outage } = SET_UP_BY_NAME[place.trial.setUp];
  if (forgets) {
    proxy.refuse();
    if (outage) await outage(place);
    return proxy.resume();
  }
  await broker.restart();
  await ledger.until("the broker answers", () => ask().then(() => true, () => false));
}

async function sizeOf(bq: BabelQueue): Promise<number> {
  const { ready, delayed, inFlight } = await bq.size();
  return ready + delayed + inFlight;
}

/** Some brokers count with a lag. */
async function leftOn(bq: BabelQueue): Promise<number> {
  let left = 0;
  await eventually(async () => (left = await sizeOf(bq)) === 0).catch((error) => {
    if (left === 0) throw error;
  });
  return left;
}
