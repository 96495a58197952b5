/**
 * Tests how the transport keeps delay queues and dead-letter queues from expiring
 * (`transports/rabbitmq/publishing/renewals.ts`), and how long it remembers a refused delay queue.
 *
 * To _renew_ a queue is to use it in a way that restarts the countdown of an `expires` policy. That
 * happens every 20 s, which these tests skip on the transport's clock.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import type { Clock, Settlement, Subscription, Transport } from "@bq/core/transport";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import amqp from "amqplib";
import { quorumDelayQueueOf } from "../../../../transports/rabbitmq/publishing/delays.ts";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));

const INTERVAL_MS = 20_000;
const body: Uint8Array = bytes(SAMPLE_BODY);

type Method = "checkQueue" | "assertQueue" | "get";

/** A transport whose requests are counted, and whose clock can skip an interval. */
interface Watched {
  readonly transport: Transport;
  /** Counts the requests so far. */
  count(method: Method, queue: string): number;
  /** Waits until the transport has closed every channel that it opened for a request. */
  untilIdle(): Promise<void>;
  /** Skips 20 s once the transport is idle, and waits for the requests that this causes. */
  skipInterval(): Promise<void>;
  /** Subscribes as a worker does, and waits for the first renewal. */
  subscribe(): Promise<Subscription>;
}

type Watch = (options?: RabbitmqOptions) => Promise<Watched>;

function it(name: string, work: (fixture: Fixture, watch: Watch) => Promise<void>): void {
  test(name, () =>
    withFixture(broker(), async (fixture) => {
      const closers: (() => Promise<void>)[] = [];
      try {
        await work(fixture, (options = {}) => openWatched(fixture, options, closers));
      } finally {
        for (const close of closers) await close();
      }
    }), { ignore });
}

async function openWatched(
  fixture: Fixture,
  { url = fixture.url, ...options }: RabbitmqOptions,
  closers: (() => Promise<void>)[],
): Promise<Watched> {
  const client = await amqp.connect(url as string, { noDelay: true });
  const requests: string[] = [];
  let busyChannels = 0;
  const createChannel = client.createChannel.bind(client);
  client.createChannel = async () => {
    busyChannels++;
    const channel = await createChannel();
    const release = (): void => void busyChannels--;
    channel.once("close", release);
    // A consumer's channel stays open, so it does not count as busy.
    const consume = channel.consume.bind(channel);
    channel.consume = (...args) => {
      if (channel.listeners("close").includes(release)) release();
      channel.removeListener("close", release);
      return consume(...args);
    };
    for (const method of ["checkQueue", "assertQueue", "get"] as const) {
      const send = channel[method].bind(channel) as (...args: unknown[]) => unknown;
      Reflect.set(channel, method, (queue: string, ...rest: unknown[]) => {
        requests.push(`${method} ${queue}`);
        return send(queue, ...rest);
      });
    }
    return channel;
  };

  let skippedMs = 0;
  let nextSkip = new AbortController();
  const clock: Clock = {
    now: systemClock.now,
    elapsed: () => systemClock.elapsed() + skippedMs,
    sleep: (ms, signal) =>
      ms === INTERVAL_MS && signal !== undefined
        ? systemClock.sleep(3_600_000, AbortSignal.any([signal, nextSkip.signal]))
        : systemClock.sleep(ms, signal),
  };
  const transport = fixture.transport({ client, ...options });
  closers.push(() => transport.close().then(() => client.close()));
  await transport.open(context({ clock }));

  const untilIdle = async (): Promise<void> => {
    // One request can lead to the next through promises, which all run before a timer.
    do await systemClock.sleep(1); while (busyChannels > 0);
  };
  return {
    transport,
    count: (method, queue) => requests.filter((request) => request === `${method} ${queue}`).length,
    untilIdle,
    async skipInterval() {
      await untilIdle();
      skippedMs += INTERVAL_MS;
      nextSkip.abort();
      nextSkip = new AbortController();
      await untilIdle();
    },
    async subscribe() {
      const subscription = await transport.subscribe(fixture.queue, {
        prefetch: 10,
        deadLetterQueue: `${fixture.queue}.dlq`,
        receiving: new AbortController().signal,
        lost: () => {},
      });
      await untilIdle();
      return subscription;
    },
  };
}

/** Creates a user who may publish and has the given permissions. Returns a URL with that login. */
async function createUser(configure: string, read: string): Promise<string> {
  const name = crypto.randomUUID();
  await broker().ctl("add_user", name, "secret");
  await broker().ctl("set_permissions", name, configure, "^amq\\.default$", read);
  return broker().url.replace("guest:guest", `${name}:secret`);
}

async function publishDelayed(watched: Watched, queue: string, delayMs: number): Promise<void> {
  const [outcome] = await watched.transport.publish(queue, [{ body, delayMs }]);
  assert.deepEqual(outcome, { status: "confirmed" });
  await watched.untilIdle();
}

/** Puts a message on the queue, receives it, and settles it. */
async function settleNewMessage(
  { admin, queue }: Fixture,
  subscription: Subscription,
  settlement: Settlement,
): Promise<unknown> {
  await admin.put(queue, SAMPLE_BODY);
  const [delivery] = await subscription.receive(1, 30_000);
  return await subscription.settle([{ delivery: delivery!, settlement }])[0];
}

function deadLetterTo(queue: string): Settlement {
  return { kind: "deadLetter", record: body, queue, reason: "failed" };
}

it(
  "with the documented permissions, a worker's delay queue and dead letters outlive an expires policy",
  async (fixture, watch) => {
    const { admin, queue } = fixture;
    const [deadLetterQueue, unusedQueue] = [`${queue}.dlq`, `${queue}.unused`];
    const url = await createUser(
      `^${queue}(\\.dlq|\\.delay\\.[0-9]+)?$`,
      `^${queue}(\\.delay\\.[0-9]+)?$`,
    );
    await broker().ctl("set_policy", queue, `^${queue}\\.`, '{"expires":8000}');
    const watched = await watch({ url, delay: "queues" });
    await settleNewMessage(fixture, await watched.subscribe(), deadLetterTo(deadLetterQueue));
    await publishDelayed(watched, queue, 1_000);

    // This queue is the youngest, so it would be the last to expire. A count does not renew it.
    await admin.declare(unusedQueue, { "x-queue-type": "quorum" });
    while (await admin.count(unusedQueue) !== null) {
      await watched.skipInterval();
      await publishDelayed(watched, queue, 1_000);
      await systemClock.sleep(250);
    }
    await publishDelayed(watched, queue, 1_000);
    assert.equal(await admin.count(deadLetterQueue), 1);
    // If the delay queue had expired, a publish would have declared it again.
    assert.equal(watched.count("assertQueue", quorumDelayQueueOf(queue, 1_000)), 1);
  },
);

it(
  "a delay queue of 30 s that has messages is renewed every 20 s, but not on its first use",
  async ({ admin, queue }, watch) => {
    const delayQueue = quorumDelayQueueOf(queue, 30_000);
    await publishDelayed(await watch({ delay: "queues" }), queue, 30_000);
    await eventually(async () => await admin.count(delayQueue) === 1);

    const watched = await watch({ delay: "queues" });
    await publishDelayed(watched, queue, 30_000);
    assert.equal(watched.count("get", delayQueue), 0);

    await watched.skipInterval();
    await publishDelayed(watched, queue, 30_000);
    await publishDelayed(watched, queue, 30_000);
    assert.equal(watched.count("get", delayQueue), 1);
    // The message that the renewal took is back.
    await eventually(async () => await admin.count(delayQueue) === 4);
  },
);

it(
  "a delay queue of over 30 s is renewed only while it is empty",
  async ({ admin, queue }, watch) => {
    const delayQueue = quorumDelayQueueOf(queue, 3_600_000);
    const watched = await watch({ delay: "queues" });
    await publishDelayed(watched, queue, 3_600_000);
    await eventually(async () => await admin.count(delayQueue) === 1);
    await watched.skipInterval();
    await publishDelayed(watched, queue, 3_600_000);
    assert.equal(watched.count("get", delayQueue), 0);

    await admin.next(delayQueue);
    await admin.next(delayQueue);
    await eventually(async () => await admin.count(delayQueue) === 0);
    await watched.skipInterval();
    await publishDelayed(watched, queue, 3_600_000);
    assert.equal(watched.count("get", delayQueue), 1);
  },
);

it(
  "a message that a renewal has requeued reaches a quorum work queue as a first delivery",
  async ({ admin, queue }, watch) => {
    const delayQueue = quorumDelayQueueOf(queue, 2_000);
    const watched = await watch({ delay: "queues", arguments: { "x-queue-type": "quorum" } });
    await publishDelayed(watched, queue, 2_000);
    for (let renewals = 0; renewals < 12; renewals++) {
      await watched.skipInterval();
      await publishDelayed(watched, queue, 2_000);
    }
    assert.equal(watched.count("get", delayQueue), 12);
    await eventually(async () => await admin.count(queue) === 13);
    const [delivery] = await (await watched.subscribe()).receive(1, 30_000);
    // With ten failed deliveries, the message would have `crashes` and run alone, as a suspect.
    assert.equal(delivery!.redelivered, undefined);
    assert.equal(delivery!.crashes, undefined);
  },
);

it(
  "a publisher that may not read its delay queue still publishes, and tries to renew it only once",
  async ({ queue }, watch) => {
    await publishDelayed(await watch({ delay: "queues" }), queue, 1_000);
    const watched = await watch({ url: await createUser(`^${queue}`, "^$"), delay: "queues" });
    for (let intervals = 0; intervals < 3; intervals++) {
      await publishDelayed(watched, queue, 1_000);
      await watched.skipInterval();
    }
    assert.equal(watched.count("get", quorumDelayQueueOf(queue, 1_000)), 1);
  },
);

it(
  "a worker checks an existing dead-letter queue every 20 s until it unsubscribes",
  async ({ admin, queue }, watch) => {
    const deadLetterQueue = `${queue}.dlq`;
    await admin.declare(deadLetterQueue);
    const watched = await watch();
    const subscription = await watched.subscribe();
    await watched.skipInterval();
    await watched.skipInterval();
    await subscription.close();
    await watched.skipInterval();
    // The checks are at 0 s, 20 s and 40 s.
    assert.equal(watched.count("checkQueue", deadLetterQueue), 3);
    assert.equal(watched.count("assertQueue", deadLetterQueue), 0);
  },
);

it(
  "a worker checks a missing dead-letter queue every five minutes, and renews it once it exists",
  async ({ admin, queue }, watch) => {
    const deadLetterQueue = `${queue}.dlq`;
    const watched = await watch();
    const countChecks = (): number => watched.count("checkQueue", deadLetterQueue);
    const skipIntervals = async (count: number): Promise<void> => {
      for (let skipped = 0; skipped < count; skipped++) await watched.skipInterval();
    };
    await watched.subscribe();
    // Five minutes are 15 intervals.
    await skipIntervals(14);
    assert.equal(countChecks(), 1);
    await skipIntervals(1);
    assert.equal(countChecks(), 2);
    assert.equal(await admin.count(deadLetterQueue), null);

    // Another worker creates the queue, which the check at ten minutes finds.
    await admin.declare(deadLetterQueue);
    await skipIntervals(15);
    assert.equal(countChecks(), 3);
    await skipIntervals(2);
    assert.equal(countChecks(), 5);
  },
);

it(
  "a worker renews a dead-letter queue that was missing every 20 s once it has written a dead letter",
  async (fixture, watch) => {
    const deadLetterQueue = `${fixture.queue}.dlq`;
    const watched = await watch();
    const subscription = await watched.subscribe();
    await watched.skipInterval();
    await watched.skipInterval();
    assert.equal(watched.count("checkQueue", deadLetterQueue), 1);
    assert.equal(await fixture.admin.count(deadLetterQueue), null);

    await settleNewMessage(fixture, subscription, deadLetterTo(deadLetterQueue));
    const checksBefore = watched.count("checkQueue", deadLetterQueue);
    await watched.skipInterval();
    await watched.skipInterval();
    assert.equal(watched.count("checkQueue", deadLetterQueue) - checksBefore, 2);
  },
);

it(
  "a worker with no permission on its dead-letter queue stops checking it once the broker refuses",
  async ({ admin, queue }, watch) => {
    await admin.declare(queue);
    await admin.declare(`${queue}.dlq`);
    const watched = await watch({ url: await createUser("^$", `^${queue}$`) });
    await watched.subscribe();
    await watched.skipInterval();
    await watched.skipInterval();
    // Older brokers answer a check without any permission.
    const expectedChecks = await admin.isAtLeast("4.2.7") ? 1 : 3;
    assert.equal(watched.count("checkQueue", `${queue}.dlq`), expectedChecks);
  },
);

it(
  "with queues: 'leave', a worker neither checks nor declares its dead-letter queue",
  async ({ admin, queue }, watch) => {
    await admin.declare(queue);
    const watched = await watch({ queues: "leave" });
    await watched.subscribe();
    await watched.skipInterval();
    assert.equal(watched.count("checkQueue", `${queue}.dlq`), 0);
    assert.equal(await admin.count(`${queue}.dlq`), null);
  },
);

it(
  "a refused delay queue is remembered for 20 s by retries and releases, but not by publishes",
  async (fixture, watch) => {
    const { admin, queue } = fixture;
    const delayQueue = quorumDelayQueueOf(queue, 60_000);
    await admin.declare(queue);
    const watched = await watch({ queues: "passive", delay: "queues" });
    const subscription = await watched.subscribe();
    const assertRefused = (settlement: Settlement): Promise<void> =>
      assert.rejects(settleNewMessage(fixture, subscription, settlement), /Cannot use delay queue/);
    const retry = { kind: "retry", body, attempts: 1, delayMs: 60_000 } as const;
    await assertRefused(retry);
    await assertRefused(retry);
    await assertRefused({ kind: "release", delayMs: 60_000 });
    assert.equal(watched.count("checkQueue", delayQueue), 1);

    await watched.skipInterval();
    await assertRefused(retry);
    assert.equal(watched.count("checkQueue", delayQueue), 2);

    await admin.declare(delayQueue);
    await publishDelayed(watched, queue, 60_000);
    assert.equal(await settleNewMessage(fixture, subscription, retry), "settled");
  },
);
