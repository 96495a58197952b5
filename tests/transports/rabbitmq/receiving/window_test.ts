/**
 * Tests prefetching, message order and the related warnings on classic and quorum queues
 * (`transports/rabbitmq/receiving/push.ts`, `settles.ts`, `guarantee_warnings.ts`).
 *
 * The _window_ is the number of messages that a worker holds at a time. Each resize needs a new
 * AMQP consumer. When the window shrinks, as it does when handlers become slow, the worker requeues
 * the _surplus_ messages. Messages are numbered from 0 in publish order.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import type { Delivery } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { text } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { destroySocket } from "../../../../transports/rabbitmq/internals.ts";
import { bodyOf, type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const LONG_WAIT = { timeoutMs: 60_000 };

const numbers = (count: number): number[] => Array.from({ length: count }, (_, n) => n);
const numberOf = (body: string): number => JSON.parse(body).data.n;

async function publishNumbered(bq: BabelQueue, count: number): Promise<void> {
  await bq.publishMany(numbers(count).map((n) => ({ message: SAMPLE_URN, data: { n } })));
}

/** Consumes messages with a single handler, and returns their numbers in the order handled. */
async function consumeNumbers({ client }: Fixture, queue: string, maxMessages: number) {
  const seen: unknown[] = [];
  const { bq } = client({ queue });
  await bq.handle(SAMPLE_URN, ({ n }) => void seen.push(n)).consume({
    maxMessages,
    waitMs: 60_000,
  });
  return seen;
}

/** Registers a test whose queue is already declared with the given `x-queue-type`. */
function it(type: string, name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(`${type}: ${name}`, () =>
    withFixture(broker(), async (fixture) => {
      await fixture.admin.declare(fixture.queue, { "x-queue-type": type });
      await work(fixture);
    }), { ignore, timeoutMs: 240_000 });
}

for (const type of ["classic", "quorum"]) {
  it(type, "messages stay in order while the window grows and shrinks", async (fixture) => {
    const { admin, client, queue } = fixture;
    await publishNumbered(client().bq, 600);
    const { transport } = await fixture.open();
    const options = {
      prefetch: 1_000,
      window: 1,
      receiving: new AbortController().signal,
      lost() {},
    };
    const subscription = await transport.subscribe(queue, options);
    const seen: number[] = [];
    const ackUntilTotal = async (count: number): Promise<void> => {
      while (seen.length < count) {
        for (const delivery of await subscription.receive(count - seen.length, 30_000)) {
          seen.push(numberOf(text(delivery.body)));
          await settleOne(subscription, delivery, { kind: "ack" });
        }
      }
    };
    const waitForTotalPushed = (count: number) =>
      eventually(async () => assert.equal(await admin.count(queue), 600 - count), LONG_WAIT);
    await waitForTotalPushed(1);
    for (const window of [2, 5, 20, 80]) {
      subscription.resize!(window);
      await ackUntilTotal(seen.length + window);
    }
    await ackUntilTotal(300);
    await waitForTotalPushed(300 + 80);
    // `size()` includes buffered messages, so 300 means that the whole window has arrived.
    await eventually(
      async () => assert.equal((await transport.size!(queue)).ready, 300),
      LONG_WAIT,
    );
    subscription.resize!(3);
    await waitForTotalPushed(300 + 3);
    await ackUntilTotal(600);
    await subscription.close();
    assert.deepEqual(seen, numbers(600));
  });

  it(
    type,
    "a single handler gets messages in order as its window grows, and across a restart",
    async ({ client }) => {
      await publishNumbered(client().bq, 3_000);
      const seen: number[] = [];
      let maxWindow = 0;
      for (const untilCount of [1_500, 3_000]) {
        const { bq } = client();
        bq.handle(SAMPLE_URN, ({ n }) => {
          maxWindow = Math.max(maxWindow, bq.health().queues[0]!.window ?? 0);
          seen.push(Number(n));
          if (seen.length === untilCount) void bq.stop();
        });
        if (seen.length < untilCount) await bq.run();
      }
      assert.deepEqual(seen, numbers(3_000));
      assert.ok(maxWindow > 1, `the window never grew beyond ${maxWindow}`);
    },
  );

  it(type, "messages in transit when receiving stops stay in order", async (fixture) => {
    const { client, queue } = fixture;
    await publishNumbered(client().bq, 1_500);
    const { transport } = await fixture.open();
    const seen: number[] = [];
    const stop = new AbortController();
    for (
      const { untilCount, receiving } of [
        { untilCount: 700, receiving: stop.signal },
        { untilCount: 1_500, receiving: new AbortController().signal },
      ]
    ) {
      const subscription = await transport.subscribe(queue, {
        prefetch: 400,
        receiving,
        lost() {},
      });
      while (seen.length < untilCount) {
        const deliveries = await subscription.receive(untilCount - seen.length, 30_000);
        seen.push(...deliveries.map(({ body }) => numberOf(text(body))));
        await Promise.all(
          subscription.settle(
            deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
          ),
        );
      }
      // Stop while the broker is pushing a new message for each acknowledgement.
      stop.abort();
      await subscription.close();
    }
    assert.deepEqual(seen, numbers(1_500));
  });

  it(type, "messages requeued after the window has grown stay in order", async (fixture) => {
    const { admin, client } = fixture;
    // The broker sorts nacks by their random consumer tag, so a single round could pass by chance.
    for (let round = 0; round < 12; round++) {
      const queue = admin.queue();
      await admin.declare(queue, { "x-queue-type": type });
      await publishNumbered(client({ queue }).bq, 12);
      const { transport } = await fixture.open();
      const stop = new AbortController();
      const options = { prefetch: 100, window: 2, receiving: stop.signal, lost() {} };
      const subscription = await transport.subscribe(queue, options);
      const taken: Delivery[] = [];
      while (taken.length < 4) {
        if (taken.length === 2) subscription.resize!(6);
        taken.push(...await subscription.receive(1, 30_000));
      }
      stop.abort();
      const settlement = { kind: "return", unstarted: true } as const;
      await Promise.all(subscription.settle(taken.map((delivery) => ({ delivery, settlement }))));
      await subscription.close();
      assert.deepEqual(await consumeNumbers(fixture, queue, 12), numbers(12));
    }
  });

  it(type, "with one handler, a shrink requeues all messages in order", async (fixture) => {
    const { admin, client, queue } = fixture;
    await publishNumbered(client().bq, 30);
    const { transport } = await fixture.open();
    const stop = new AbortController();
    const subscription = await transport.subscribe(queue, {
      prefetch: 100,
      window: 20,
      concurrency: 1,
      receiving: stop.signal,
      recall: () => stop.abort(),
      lost() {},
    });
    const [delivery] = await subscription.receive(1, 30_000);
    await eventually(async () => assert.equal(await admin.count(queue), 30 - 20), LONG_WAIT);
    subscription.resize!(3);
    await eventually(() => stop.signal.aborted, LONG_WAIT);
    await settleOne(subscription, delivery!, { kind: "return", unstarted: true });
    await subscription.close();
    assert.deepEqual(await consumeNumbers(fixture, queue, 30), numbers(30));
  });

  it(type, "one handler keeps the order if a surplus is requeued twice", async ({ client }) => {
    await publishNumbered(client().bq, 1_500);
    const { bq, seen: events } = client({ stallAfterMs: 600 });
    const seen: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ n }) => {
      seen.push(n);
      if (n !== 600 && n !== 800) return;
      // Block until the worker reports a stall. By then, it has requeued its surplus.
      const stalls = events.of("stalled").length;
      return events.waitFor(() => events.of("stalled").length > stalls, LONG_WAIT);
    });
    void bq.run();
    await eventually(() => assert.equal(seen.length, 1_500), LONG_WAIT);
    assert.deepEqual(seen, numbers(1_500));
  });

  for (const concurrency of [50, 200]) {
    it(
      type,
      `stop() loses no acknowledgement if ${concurrency} handlers finish in reverse order`,
      async (fixture) => {
        const { admin, client, queue } = fixture;
        const { bq } = client({ concurrency });
        await publishNumbered(bq, concurrency + 5);
        const finishers: (() => void)[] = [];
        bq.handle(SAMPLE_URN, () => new Promise<void>((resolve) => finishers.push(resolve)));
        const run = bq.run();
        await eventually(() => assert.equal(finishers.length, concurrency), LONG_WAIT);
        void bq.stop();
        // Each handler finishes in its own event-loop turn, so that it is acknowledged separately.
        for (const finish of finishers.toReversed()) {
          await new Promise((next) => setTimeout(next, 0)).then(finish);
        }
        await run;
        await bq.close();
        // The queue takes back the closed channel's messages before it confirms this publish.
        // It should then have only this message and the 5 that never started.
        await admin.put(queue, "last");
        await eventually(async () => assert.equal(await admin.count(queue), 6), LONG_WAIT);
      },
    );
  }

  it(
    type,
    "messages that wait for a batch keep their order and attempt number through 4 pauses",
    async ({ client }) => {
      const { bq } = client({
        deadLetter: true,
        concurrency: { max: 1, perKey: 1, key: () => "one" },
      });
      await publishNumbered(bq, 60);
      const seen: unknown[] = [];
      // The batch is one message short, so all 60 messages wait in the worker.
      bq.handleBatch(
        SAMPLE_URN,
        (items) =>
          void seen.push(...items.map(({ data, ctx }) => ({ n: data.n, attempt: ctx.attempt }))),
        {
          maxSize: 61,
          maxWaitMs: 600_000,
        },
      );
      void bq.run();
      const waitForInFlight = (count: number) =>
        eventually(() => assert.equal(bq.health().queues[0]?.inFlight, count), LONG_WAIT);
      for (let pause = 0; pause < 4; pause++) {
        await waitForInFlight(60);
        bq.pause();
        await waitForInFlight(0);
        bq.resume();
      }

      // Wait before completing the batch, or the new message could overtake the requeued ones.
      await waitForInFlight(60);
      await bq.publish(SAMPLE_URN, { n: 60 });
      await eventually(() => assert.equal(seen.length, 61), LONG_WAIT);
      assert.deepEqual(seen, numbers(61).map((n) => ({ n, attempt: 1 })));
    },
  );

  it(
    type,
    "a worker whose handlers become slow gives up its surplus to a second worker",
    async ({ admin, client, queue }) => {
      const QUICK_COUNT = 2_000;
      const SLOW_COUNT = 200;
      await publishNumbered(client().bq, QUICK_COUNT + SLOW_COUNT);
      const slow = Promise.withResolvers<void>();
      const handled = new Set<unknown>();
      const first = client({ concurrency: 2 }).bq;
      const second = client({ concurrency: 2 }).bq;
      let hanging = 0;
      first.handle(SAMPLE_URN, ({ n }) => {
        if (Number(n) < QUICK_COUNT) {
          handled.add(n);
          return undefined;
        }
        hanging++;
        return slow.promise;
      });
      second.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
      void first.run();
      await eventually(() => assert.equal(hanging, 2), LONG_WAIT);
      void second.run();
      // The second worker gets every slow message except the two that hang in the first.
      await eventually(() => assert.equal(handled.size, QUICK_COUNT + SLOW_COUNT - 2), LONG_WAIT)
        .finally(slow.resolve);
      assert.equal(await admin.count(queue), 0);
    },
  );
}

it(
  "quorum",
  "messages that wait for a batch survive more pauses than the delivery limit",
  async ({ admin, client, queue }) => {
    const { bq, seen } = client({
      deadLetter: true,
      concurrency: { max: 1, perKey: 1, key: () => "one" },
    });
    await publishNumbered(bq, 40);
    const handled: number[] = [];
    // The batch is one message short, so all 40 messages wait in the worker.
    bq.handleBatch(
      SAMPLE_URN,
      (items) => void handled.push(...items.map(({ data }) => Number(data.n))),
      {
        maxSize: 41,
        maxWaitMs: 600_000,
      },
    );
    void bq.run();
    // Each pause requeues every message. The default delivery limit is 20.
    for (let pause = 0; pause < 25; pause++) {
      await eventually(() => assert.equal(bq.health().queues[0]?.inFlight, 40), LONG_WAIT);
      bq.pause();
      await seen.waitFor(() => seen.of("returned").length === 40 * (pause + 1), LONG_WAIT);
      bq.resume();
    }
    await bq.publish(SAMPLE_URN, { n: 40 });
    await eventually(() => assert.equal(handled.length, 41), LONG_WAIT);
    await bq.close();
    // Repeated requeues can reorder a quorum queue, which is what the warning reports.
    assert.deepEqual(handled.toSorted((a, b) => a - b), numbers(41));
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["promiseLimited"]);
    const deadLetterCount = await admin.count(`${queue}.dlq`);
    assert.ok(!deadLetterCount, `${deadLetterCount} messages were dead-lettered`);
  },
);

for (const culprit of [0, 7]) {
  // Contract: Q16.
  it(
    "quorum",
    `if message ${culprit} crashes every worker, only that message is dead-lettered`,
    async (fixture) => {
      const { admin, client, queue, transport, url } = fixture;
      await publishNumbered(client().bq, 30);
      const handled = new Set<unknown>();
      let crashes = 0;
      // Start a new worker after each crash, until one survives.
      for (let hasCrashed = true; hasCrashed;) {
        // A worker dead-letters the message 5 deliveries before the default limit of 20.
        assert.ok(crashes <= 15, `the message has crashed ${crashes} workers`);
        hasCrashed = false;
        const connection = await amqp.connect(url, { noDelay: true });
        connection.on("error", () => {});
        const { bq, seen } = client(
          { deadLetter: true, concurrency: 10 },
          transport({ client: connection }),
        );
        bq.handle(SAMPLE_URN, async ({ n }) => {
          // This round trip keeps the other handlers running when the crash happens.
          if (n !== culprit) await admin.count(queue);
          hasCrashed ||= n === culprit;
          if (hasCrashed) destroySocket(connection);
          else handled.add(n);
        });
        const run = bq.run().catch(() => {});
        await eventually(
          () => hasCrashed || handled.size === 29 && seen.of("deadLettered").length > 0,
          LONG_WAIT,
        );
        await bq.close();
        await run;
        if (hasCrashed) crashes++;
        else await connection.close();
      }
      assert.equal(await admin.count(`${queue}.dlq`), 1);
      const record = bodyOf(await admin.take(`${queue}.dlq`));
      assert.equal(numberOf(record), culprit);
      assert.match(record, /never settled/);
    },
  );
}

test(
  "an auto-delete queue keeps its messages when a handler becomes slow",
  () =>
    withFixture(broker(), async ({ admin, client, queue }) => {
      await (await admin.channel()).assertQueue(queue, { durable: true, autoDelete: true });
      const { bq, seen } = client({ stallAfterMs: 1_000 });
      await publishNumbered(bq, 600);
      const slow = Promise.withResolvers<void>();
      const handled: unknown[] = [];
      bq.handle(SAMPLE_URN, ({ n }) => {
        handled.push(n);
        return n === 300 ? slow.promise : undefined;
      });
      void bq.run();
      // By the stall, a shrinking window would have cancelled the consumer, and deleted the queue.
      await seen.waitFor(() => seen.of("stalled").length > 0, LONG_WAIT).finally(slow.resolve);
      await eventually(() => assert.equal(handled.length, 600), LONG_WAIT);
      assert.deepEqual(handled, numbers(600));
    }),
  { ignore, timeoutMs: 240_000 },
);

/** Handles one message with a new client, and returns its `promiseLimited` warning texts. */
async function warningsAfterOneMessage(
  { client }: Fixture,
  ...[options, transport]: Parameters<Fixture["client"]>
): Promise<string[]> {
  const { bq, seen } = client({ deadLetter: true, ...options }, transport);
  await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: 1, waitMs: 60_000 });
  await bq.close();
  assert.equal(seen.of("handled").length, 1);
  return seen.of("warning").filter(({ code }) => code === "promiseLimited")
    .map(({ message }) => message);
}

for (
  const { settings, warning } of [
    {
      settings: { durable: true, autoDelete: true },
      warning: /has auto-delete, so pausing or stopping/,
    },
    { settings: { durable: false }, warning: /is not durable, so a broker restart/ },
    {
      settings: { durable: true, expires: 600_000 },
      warning: /has x-expires, so pausing or stopping its workers for too long/,
    },
  ] as const
) {
  test(
    `a worker warns that a queue with ${JSON.stringify(settings)} can be deleted`,
    () =>
      withFixture(broker(), async (fixture) => {
        await (await fixture.admin.channel()).assertQueue(fixture.queue, settings);
        await publishNumbered(fixture.client().bq, 1);
        const warnings = await warningsAfterOneMessage(fixture);
        assert.equal(warnings.length, 1, `the warnings are ${JSON.stringify(warnings)}`);
        assert.match(warnings[0]!, warning);
      }),
    { ignore, timeoutMs: 240_000 },
  );
}

// With `passive`, the worker cannot check for auto-delete, which makes a resize unsafe.
for (
  const { queues, warns } of [
    { queues: "declare", warns: false },
    { queues: "passive", warns: true },
  ] as const
) {
  const verb = warns ? "warns" : "does not warn";
  test(
    `with queues: '${queues}', a fair worker ${verb} that it raises a fixed prefetch`,
    () =>
      withFixture(broker(), async (fixture) => {
        await publishNumbered(fixture.client().bq, 1);
        const concurrency = { max: 1, fair: true, key: () => "one" };
        const options = { companion: memoryCompanion(), prefetch: 100, concurrency };
        const transport = rabbitmq(broker().url, { queues });
        const warnings = await warningsAfterOneMessage(fixture, options, transport);
        assert.equal(
          /raises the prefetch that you set/.test(warnings.join()),
          warns,
          `the warnings are ${JSON.stringify(warnings)}`,
        );
      }),
    { ignore, timeoutMs: 240_000 },
  );
}

for (
  const { type, hasCompanion, warns } of [
    { type: "classic", hasCompanion: false, warns: true },
    // A companion store or a quorum queue counts crashes, so neither allows an endless crash loop.
    { type: "classic", hasCompanion: true, warns: false },
    { type: "quorum", hasCompanion: false, warns: false },
  ] as const
) {
  const verb = warns ? "warns" : "does not warn";
  const worker = `a worker ${hasCompanion ? "with" : "without"} a companion`;
  it(
    type,
    `${worker} ${verb} of a crash loop if its first message is a redelivery`,
    async (fixture) => {
      const { admin, client, queue } = fixture;
      const options = hasCompanion ? { companion: memoryCompanion() } : {};
      await publishNumbered(client().bq, 1);
      assert.deepEqual(await warningsAfterOneMessage(fixture, options), []);

      // The next worker's first message has been requeued by another consumer.
      await publishNumbered(client().bq, 1);
      const channel = await admin.channel();
      const message = await eventually(() => channel.get(queue), LONG_WAIT);
      channel.nack(message as amqp.GetMessage);
      const warnings = await warningsAfterOneMessage(fixture, options);
      assert.equal(warnings.length, warns ? 1 : 0, `the warnings are ${JSON.stringify(warnings)}`);
      if (warns) assert.match(warnings[0]!, /does not count deliveries/);
    },
  );
}
