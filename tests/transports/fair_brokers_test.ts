/**
 * Tests fair queues (`features/companion/fair/`) on real brokers.
 *
 * In a _sweep_, a fair worker receives the broker's backlog and _moves_ it to the _fair backlog_ in
 * the companion store. It then releases the messages to the broker, with the tenants taking turns.
 * A _plain_ worker has the companion, but not the `fair` option.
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

const LONG_WAIT = { timeoutMs: 60_000 };
const SLOTS = 4;
const FAIR: BabelQueueOptions = {
  concurrency: { max: SLOTS, key: ({ data }) => data.tenant, fair: true },
};

const MESSAGE_COUNT = 300;
/** The position of the small tenant's only message. All others belong to the big tenant. */
const SMALL_TENANT_INDEX = 270;
/** From this run on, handlers block until the fair worker is stopped. */
const FIRST_BLOCKED_RUN = 60;

/** What differs from the plain setup of a broker. */
interface Variant {
  transport?(): Transport;
  /** Caps the ready count of `size()`, as if the rest arrived later. With 0, `size()` fails. */
  readonly maxReadyCount?: number;
  readonly options?: BabelQueueOptions;
  readonly companion?: Companion;
}

function withCappedSize(transport: Transport, maxReadyCount: number): Transport {
  return {
    ...transport,
    async size(queue, options): Promise<QueueSize> {
      if (maxReadyCount === 0) throw new Error("counting is not allowed");
      const size = await transport.size!(queue, options);
      return { ...size, ready: Math.min(size.ready, maxReadyCount) };
    },
  };
}

/** `left` is expected, because a stopping Pulsar worker leaves waiting messages to the broker. */
function isUnexpected(event: BabelQueueEvent): boolean {
  if (event.type === "warning") return event.code !== "promiseLimited";
  return event.level !== "info" && event.type !== "left";
}

/**
 * Asserts that a fair worker lets a small tenant overtake a backlog, and that a plain worker runs
 * the remaining messages after the fair worker has stopped.
 */
async function assertOvertakes(fixture: QueueFixture, place: Place, variant: Variant = {}) {
  const { companion = memoryCompanion(), maxReadyCount = Infinity } = variant;
  const clientOf = async (options?: BabelQueueOptions) =>
    fixture.clientOn(
      withCappedSize(variant.transport?.() ?? await transportOf(place), maxReadyCount),
      {
        queue: place.queue,
        companion,
        deadLetter: true,
        ...options,
        ...variant.options,
      },
    );
  const plain = await clientOf({ concurrency: 20 });
  const hasKeys = plain.bq.transport.capabilities.keys;
  const fair = await clientOf(hasKeys ? { concurrency: { max: SLOTS, fair: true } } : FAIR);
  const tenantOf = (n: number): string => n === SMALL_TENANT_INDEX ? "small" : "big";
  const sent = Array.from({ length: MESSAGE_COUNT }, (_, n) => ({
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
  const moved = Promise.withResolvers<void>();
  const stopping = Promise.withResolvers<void>();
  fixture.onClose(() => [moved, stopping].forEach(({ resolve }) => resolve()));
  for (const { bq } of [fair, plain]) {
    bq.handle(SAMPLE_URN, ({ n }, { attempt, headers, key }) => {
      const metadata = { header: headers["x-page"], key: hasKeys ? key : undefined };
      const count = runs.push({ n: Number(n), attempt, ...metadata });
      return (count < FIRST_BLOCKED_RUN ? moved : stopping).promise;
    });
  }

  // The handlers block until most of the backlog has moved.
  const fairRunning = fair.bq.run();
  await eventually(async () => {
    const count = await countFairBacklog(fair.bq, place.queue);
    assert.ok(count > SMALL_TENANT_INDEX, `${count} messages have moved`);
  }, LONG_WAIT);

  // The fair worker runs until all its slots are blocked again, and is then stopped.
  moved.resolve();
  await eventually(() => runs.length >= FIRST_BLOCKED_RUN - 1 + SLOTS, LONG_WAIT);
  const hasOvertaken = runs.some(({ n }) => n === SMALL_TENANT_INDEX);
  const stopped = fair.bq.stop();
  stopping.resolve();
  await Promise.all([stopped, fairRunning]);
  const hadBacklogAtStop = await countFairBacklog(fair.bq, place.queue) > 0;
  const fairRunCount = runs.length;

  // The plain worker drains the fair backlog.
  const plainRunning = plain.bq.run();
  await eventually(
    () => assert.equal(new Set(runs.map(({ n }) => n)).size, MESSAGE_COUNT),
    LONG_WAIT,
  );
  await Promise.all([plain.bq.stop(), plainRunning]);

  // Some brokers count a delivery when a stopping worker requeues a prefetched message. On those,
  // a limited number of messages may reach the plain worker as attempt 2.
  const { movesKiller: countsRequeues, keepsAhead = 0 } = SET_UP_BY_NAME[place.trial.setUp];
  const requeued = runs.slice(fairRunCount).filter(({ attempt }) =>
    countsRequeues && attempt === 2
  );
  for (const { n } of requeued.slice(0, keepsAhead + SLOTS)) sent[n]!.attempt = 2;
  assert.deepEqual({
    hasOvertaken,
    hadBacklogAtStop,
    finalBacklog: await countFairBacklog(plain.bq, place.queue),
    runs: runs.length,
    runsUnlikeSent: runs.filter((run) => !isDeepStrictEqual(run, sent[run.n])),
    unexpectedEvents: [...fair.seen.events, ...plain.seen.events].filter(isUnexpected),
  }, {
    hasOvertaken: true,
    hadBacklogAtStop: true,
    finalBacklog: 0,
    runs: MESSAGE_COUNT,
    runsUnlikeSent: [],
    unexpectedEvents: [],
  });
}

type Scenario = (fixture: QueueFixture, place: Place) => Promise<void>;

const COMMON_SCENARIOS: Record<string, Scenario> = {
  "the default setup": assertOvertakes,
  "a backlog that grows during a sweep": (fixture, place) =>
    assertOvertakes(fixture, place, { maxReadyCount: 100 }),
  "a broker whose size() fails": (fixture, place) =>
    assertOvertakes(fixture, place, { maxReadyCount: 0 }),
};

/** Registers all of a broker's scenarios as one test, so that only one broker runs at a time. */
function testBroker(
  setUp: SetUpName,
  ignore: boolean,
  start: () => Promise<brokers.RunningBroker>,
  variants: Record<string, Scenario> = {},
): void {
  test(`${setUp}: a small tenant overtakes a backlog, and each message runs once`, async () => {
    const broker = await start();
    const trial = { setUp, feature: "plain", event: "pauses", handlers: 1 } as const;
    const failures: string[] = [];
    for (const [name, scenario] of Object.entries({ ...COMMON_SCENARIOS, ...variants })) {
      await new QueueFixture().run(async (fixture) => {
        const place = { trial, url: broker.url, queue: fixture.queue };
        await SET_UP_BY_NAME[setUp].create?.(place);
        await scenario(fixture, place);
      }).catch((cause) => failures.push(`${name}: ${cause.stack}`));
    }
    await broker.stop();
    assert.ok(failures.length === 0, failures.join("\n"));
  }, { ignore, timeoutMs: 400_000, sanitize: false });
}

testBroker("redis legacy", await brokers.absentRedis(), brokers.startRedis, {
  "with a Redis companion": (fixture, place) =>
    assertOvertakes(fixture, place, companionAt(place.url)),
});

testBroker("redis zset", await brokers.absentRedis(), brokers.startRedis, {
  ...(!await brokers.absentSql("postgres", { own: true }) && {
    async "with a SQL companion"(fixture, place) {
      const database = await brokers.startSql("postgres", { own: true });
      const { companion, close } = companionAt(database.url);
      fixture.onClose(() => close!().then(() => database.stop()));
      await assertOvertakes(fixture, place, { companion });
    },
  }),
});

function quorum({ url }: Place): Transport {
  return rabbitmq(url, { arguments: { "x-queue-type": "quorum" } });
}

testBroker("rabbitmq classic", await brokers.absentRabbitmq(), brokers.startRabbitmq, {
  "a quorum queue": (fixture, place) =>
    assertOvertakes(fixture, place, { transport: () => quorum(place) }),
  "a quorum queue that grows during a sweep": (fixture, place) =>
    assertOvertakes(fixture, place, { transport: () => quorum(place), maxReadyCount: 100 }),
  "a prefetch equal to the concurrency": (fixture, place) =>
    assertOvertakes(fixture, place, { options: { prefetch: SLOTS } }),
  async "shrinking the window marks no message as redelivered"(fixture, { url, queue }) {
    const { bq } = fixture.clientOn(rabbitmq(url));
    await bq.publishMany(Array.from({ length: 20 }, () => ({ message: SAMPLE_URN, data: {} })));
    const transport = await fixture.opened(rabbitmq(url));
    const { signal: receiving } = new AbortController();
    const options = { prefetch: 1, window: 20, fair: true, receiving, lost() {} };
    const subscription = await transport.subscribe(queue, options);
    const redelivered: boolean[] = [];
    while (redelivered.length < 20) {
      for (const delivery of await subscription.receive(1, 1_000)) {
        redelivered.push(delivery.redelivered === true);
        if (redelivered.length === 1) {
          // The window of 20 prefetches every message. Shrinking it to 1 requeues the other 19.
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
    assertOvertakes(fixture, place, { transport: () => rabbitmq(place.url, { receive: "get" }) }),
});

testBroker("artemis", await brokers.absentArtemis(), brokers.startArtemis, {
  async "another queue of the same address receives no messages"(fixture, place) {
    const { Peer } = await import("./artemis/peer.ts");
    const peer = await Peer.connect(Number(new URL(place.url).port));
    fixture.onClose(() => peer.close());
    const address = place.queue;
    const own = `own.${address}`;
    const other = `other.${address}`;
    for (const name of [own, other]) {
      const settings = JSON.stringify({ name, address, "routing-type": "MULTICAST" });
      await peer.manage("broker", "createQueue", settings);
    }
    await assertOvertakes(fixture, { ...place, queue: `${address}::${own}` });
    assert.equal(String(await peer.manage(`queue.${other}`, "countMessages")), "[0]");
  },
});

testBroker("sqs standard", await brokers.absentSqs(), brokers.startSqs);

testBroker("service-bus plain", absentPeer(), startPeer);

testBroker("pulsar shared", await brokers.absentPulsar(), brokers.startPulsar, {
  async "with a second subscription, a new fair worker rejects and a restarted one warns"(
    fixture,
    { url },
  ) {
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
    await eventually(() => seen.of("handled").length === 1, LONG_WAIT);

    // The topic gains a second subscription.
    await clientOf("audit").bq.consume({ waitMs: 0 });
    const reason = /the topic's other subscriptions \('audit'\) would receive those messages/;
    await assert.rejects(clientOf().bq.run(), { code: "invalid_option", message: reason });

    // The first worker is restarted, and still handles messages.
    await Promise.all([bq.stop(), running]);
    const restarted = bq.run();
    await bq.publish(SAMPLE_URN, { tenant: "a" });
    await eventually(() => seen.of("handled").length === 2, LONG_WAIT);
    await Promise.all([bq.stop(), restarted]);
    assert.equal(seen.of("warning").filter(({ message }) => reason.test(message)).length, 1);
  },
});
