/**
 * Fair queues on the real brokers.
 *
 * @module
 * @level long
 * @portable long
 * @slow
 */

import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import type { BabelQueueEvent, BabelQueueOptions } from "@bq/core";
import { type Companion, memoryCompanion } from "@bq/core/companion";
import type { QueueSize, Transport } from "@bq/core/transport";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { SAMPLE_URN } from "../contract/vectors.ts";
import * as brokers from "../fixtures/brokers/mod.ts";
import { countFairBacklog } from "../fixtures/fair_line.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { QueueFixture } from "../fixtures/queue_fixture.ts";
import { companionAt } from "../promises/companion_at.ts";
import { type Place, SET_UP_BY_NAME } from "../promises/setups.ts";
import { transportOf } from "../promises/transports.ts";
import type { SetUpName } from "../promises/trial.ts";
import { absentPeer, startPeer } from "./azure-service-bus/peer/mod.ts";

const PATIENT = { timeoutMs: 60_000 };
const SLOTS = 4;
const FAIR: BabelQueueOptions = {
  concurrency: { max: SLOTS, key: ({ data }) => data.tenant, fair: true },
};

/** The number of messages, and the place of the small tenant's one. */
const [COUNT, SMALL] = [300, 270];
/** The fair worker starts no more than this many, and its slots. */
const STARTS = 60;

/** What differs from the plain setup of a broker. */
interface Variant {
  transport?(): Transport;
  /** The most ready messages that the broker counts, as when the others arrive later. With 0 it cannot count. */
  readonly counts?: number;
  readonly options?: BabelQueueOptions;
  readonly companion?: Companion;
}

function counting(transport: Transport, most: number): Transport {
  return {
    ...transport,
    async size(queue, options): Promise<QueueSize> {
      if (most === 0) throw new Error("counting is not allowed");
      const size = await transport.size!(queue, options);
      return { ...size, ready: Math.min(size.ready, most) };
    },
  };
}

/** Stopping a worker on Pulsar leaves its waiting messages to the broker. */
function isTrouble(event: BabelQueueEvent): boolean {
  if (event.type === "warning") return event.code !== "promiseLimited";
  return event.level !== "info" && event.type !== "left";
}

/** A fair worker moves a backlog and lets a small tenant pass. After its stop, a plain worker runs the rest. */
async function takeTurns(fixture: QueueFixture, place: Place, variant: Variant = {}) {
  const { companion = memoryCompanion(), counts = Infinity } = variant;
  const clientOf = async (options?: BabelQueueOptions) =>
    fixture.clientOn(counting(variant.transport?.() ?? await transportOf(place), counts), {
      queue: place.queue,
      companion,
      deadLetter: true,
      ...options,
      ...variant.options,
    });
  const plain = await clientOf({ concurrency: 20 });
  const hasKeys = plain.bq.transport.capabilities.keys;
  const fair = await clientOf(hasKeys ? { concurrency: { max: SLOTS, fair: true } } : FAIR);
  const tenantOf = (n: number): string => n === SMALL ? "small" : "big";
  const sent = Array.from({ length: COUNT }, (_, n) => ({
    n,
    attempt: 1,
    header: plain.bq.transport.capabilities.headers ? `h${n}` : undefined,
    key: hasKeys ? tenantOf(n) : undefined,
  }));
  await plain.bq.publishMany(sent.map(({ n, header, key }) => ({
    message: SAMPLE_URN,
    data: { n, tenant: tenantOf(n) },
    ...(header && { headers: { "x-page": header } }),
    ...(key && { key }),
  })));

  const runs: { n: number; attempt: number; header: unknown; key: unknown }[] = [];
  const [moved, stopping] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  fixture.onClose(() => [moved, stopping].forEach(({ resolve }) => resolve()));
  for (const { bq } of [fair, plain]) {
    bq.handle(SAMPLE_URN, ({ n }, { attempt, headers, key }) => {
      const kept = { header: headers["x-page"], key: hasKeys ? key : undefined };
      const count = runs.push({ n: Number(n), attempt, ...kept });
      return (count < STARTS ? moved : stopping).promise;
    });
  }
  const first = fair.bq.run();
  await eventually(async () => {
    const count = await countFairBacklog(fair.bq, place.queue);
    assert.ok(count > SMALL, `${count} messages have moved`);
  }, PATIENT);
  moved.resolve();
  await eventually(() => runs.length >= STARTS - 1 + SLOTS, PATIENT);
  const hasOvertaken = runs.some(({ n }) => n === SMALL);
  const stopped = fair.bq.stop();
  stopping.resolve();
  await Promise.all([stopped, first]);
  const hasLeftLine = await countFairBacklog(fair.bq, place.queue) > 0;
  const ofFair = runs.length;

  const second = plain.bq.run();
  await eventually(() => assert.equal(new Set(runs.map(({ n }) => n)).size, COUNT), PATIENT);
  await Promise.all([plain.bq.stop(), second]);
  // These brokers count the requeue of what any worker has asked for ahead of its stop.
  const { movesKiller: countsRequeues, keepsAhead = 0 } = SET_UP_BY_NAME[place.trial.setUp];
  const requeued = runs.slice(ofFair).filter(({ attempt }) => countsRequeues && attempt === 2);
  for (const { n } of requeued.slice(0, keepsAhead + SLOTS)) sent[n]!.attempt = 2;
  assert.deepEqual({
    hasOvertaken,
    hasLeftLine,
    inLine: await countFairBacklog(plain.bq, place.queue),
    runs: runs.length,
    changed: runs.filter((run) => !isDeepStrictEqual(run, sent[run.n])),
    trouble: [...fair.seen.events, ...plain.seen.events].filter(isTrouble),
  }, { hasOvertaken: true, hasLeftLine: true, inLine: 0, runs: COUNT, changed: [], trouble: [] });
}

type Work = (fixture: QueueFixture, place: Place) => Promise<void>;

const EVERYWHERE: Record<string, Work> = {
  "plain": takeTurns,
  "a backlog that grows in a sweep": (fixture, place) => takeTurns(fixture, place, { counts: 100 }),
  "without a count": (fixture, place) => takeTurns(fixture, place, { counts: 0 }),
};

/** Registers the tests of one broker as one, so that only one broker runs at a time. */
function onBroker(
  setUp: SetUpName,
  ignore: boolean,
  start: () => Promise<brokers.RunningBroker>,
  variants: Record<string, Work> = {},
): void {
  test(`${setUp}: a small tenant overtakes a backlog, and each message runs once`, async () => {
    const broker = await start();
    const trial = { setUp, feature: "plain", event: "pauses", handlers: 1 } as const;
    const failures: string[] = [];
    for (const [name, work] of Object.entries({ ...EVERYWHERE, ...variants })) {
      await new QueueFixture().run(async (fixture) => {
        const place = { trial, url: broker.url, queue: fixture.queue };
        await SET_UP_BY_NAME[setUp].create?.(place);
        await work(fixture, place);
      }).catch((cause) => failures.push(`${name}: ${cause.stack}`));
    }
    await broker.stop();
    assert.ok(failures.length === 0, failures.join("\n"));
  }, { ignore, timeoutMs: 400_000, sanitize: false });
}

onBroker("redis legacy", await brokers.absentRedis(), brokers.startRedis, {
  "with a Redis companion": (fixture, place) => takeTurns(fixture, place, companionAt(place.url)),
});

onBroker("redis zset", await brokers.absentRedis(), brokers.startRedis, {
  ...(!await brokers.absentSql("postgres", { own: true }) && {
    async "with a SQL companion"(fixture, place) {
      const database = await brokers.startSql("postgres", { own: true });
      const { companion, close } = companionAt(database.url);
      fixture.onClose(() => close!().then(() => database.stop()));
      await takeTurns(fixture, place, { companion });
    },
  }),
});

function quorum({ url }: Place): Transport {
  return rabbitmq(url, { declare: { arguments: { "x-queue-type": "quorum" } } });
}

onBroker("rabbitmq classic", await brokers.absentRabbitmq(), brokers.startRabbitmq, {
  "a quorum queue": (fixture, place) =>
    takeTurns(fixture, place, { transport: () => quorum(place) }),
  "a quorum queue that grows in a sweep": (fixture, place) =>
    takeTurns(fixture, place, { transport: () => quorum(place), counts: 100 }),
  "a prefetch that the handlers fill": (fixture, place) =>
    takeTurns(fixture, place, { options: { prefetch: SLOTS } }),
  async "what a wide window has brought is not redelivered"(fixture, { url, queue }) {
    const { bq } = fixture.clientOn(rabbitmq(url));
    await bq.publishMany(Array.from({ length: 20 }, () => ({ message: SAMPLE_URN, data: {} })));
    const transport = await fixture.opened(rabbitmq(url));
    const { signal: receiving } = new AbortController();
    const options = { prefetch: 1, window: 20, fair: true, receiving, lost() {} };
    const subscription = await transport.subscribe(queue, options);
    const redelivered: boolean[] = [];
    while (redelivered.length < 20) {
      for (const delivery of await subscription.receive(1, 1_000)) {
        if (redelivered.push(delivery.redelivered === true) === 1) {
          await eventually(async () => (await bq.size()).ready === 0);
          subscription.resize!(1);
          await eventually(async () => (await bq.size()).ready === 19);
        }
        await Promise.all(subscription.settle([{ delivery, settlement: { kind: "ack" } }]));
      }
    }
    assert.equal(redelivered.includes(true), false);
  },
  "polling": (fixture, place) =>
    takeTurns(fixture, place, { transport: () => rabbitmq(place.url, { receive: "get" }) }),
});

onBroker("artemis", await brokers.absentArtemis(), brokers.startArtemis, {
  async "one of two queues of an address"(fixture, place) {
    const { Peer } = await import("./artemis/peer.ts");
    const peer = await Peer.connect(Number(new URL(place.url).port));
    fixture.onClose(() => peer.close());
    const address = place.queue;
    const [own, other] = [`own.${address}`, `other.${address}`];
    for (const name of [own, other]) {
      const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
      await peer.manage("broker", "createQueue", settings);
    }
    await takeTurns(fixture, { ...place, queue: `${address}::${own}` });
    assert.equal(String(await peer.manage(`queue.${other}`, "countMessages")), "[0]");
  },
});

onBroker("sqs standard", await brokers.absentSqs(), brokers.startSqs);

onBroker("service-bus plain", absentPeer(), startPeer);

onBroker("pulsar shared", await brokers.absentPulsar(), brokers.startPulsar, {
  async "another subscription"(fixture, { url }) {
    const options = { ...FAIR, companion: memoryCompanion(), deadLetter: true };
    const clientOf = (subscription?: string) => {
      const client = subscription
        ? fixture.clientOn(pulsar(url, { subscription }))
        : fixture.clientOn(pulsar(url), options);
      client.bq.handle(SAMPLE_URN, () => {});
      return client;
    };
    const { bq, seen } = clientOf();
    const running = bq.run();
    await bq.publish(SAMPLE_URN, { tenant: "a" });
    await eventually(() => seen.of("handled").length === 1, PATIENT);
    await clientOf("audit").bq.consume({ waitMs: 0 });
    const reason = /the topic's other subscriptions \('audit'\) would receive those messages/;
    await assert.rejects(clientOf().bq.run(), { code: "invalid_option", message: reason });

    await Promise.all([bq.stop(), running]);
    const again = bq.run();
    await bq.publish(SAMPLE_URN, { tenant: "a" });
    await eventually(() => seen.of("handled").length === 2, PATIENT);
    await Promise.all([bq.stop(), again]);
    assert.equal(seen.of("warning").filter(({ message }) => reason.test(message)).length, 1);
  },
});
