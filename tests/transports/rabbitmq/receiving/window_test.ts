/**
 * The window on classic and quorum queues: its size, the order through its changes, and what goes back.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { settleOne } from "@bq/core/testing";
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
const PATIENT = { timeoutMs: 60_000 };

const numbers = (count: number): number[] => Array.from({ length: count }, (_, n) => n);
const numberOf = (body: string): number => JSON.parse(body).data.n;

async function fill(bq: BabelQueue, count: number): Promise<void> {
  await bq.publishMany(numbers(count).map((n) => ({ message: SAMPLE_URN, data: { n } })));
}

/** Returns the numbers of the next messages of a queue, in the order in which one handler gets them. */
async function handledOf({ client }: Fixture, queue: string, maxMessages: number) {
  const seen: unknown[] = [];
  const { bq } = client({ queue });
  await bq.handle(SAMPLE_URN, ({ n }) => void seen.push(n)).consume({
    maxMessages,
    waitMs: 60_000,
  });
  return seen;
}

function it(type: string, name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(`${type}: ${name}`, () =>
    withFixture(broker(), async (fixture) => {
      await fixture.admin.declare(fixture.queue, { "x-queue-type": type });
      await work(fixture);
    }), { ignore, timeoutMs: 240_000 });
}

for (const type of ["classic", "quorum"]) {
  it(type, "a stream keeps its order while the window grows and shrinks", async (fixture) => {
    const { admin, client, queue } = fixture;
    await fill(client().bq, 600);
    const { transport } = await fixture.open();
    const options = {
      prefetch: 1_000,
      window: 1,
      receiving: new AbortController().signal,
      lost() {},
    };
    const subscription = await transport.subscribe(queue, options);
    const seen: number[] = [];
    const take = async (count: number): Promise<void> => {
      while (seen.length < count) {
        for (const delivery of await subscription.receive(count - seen.length, 30_000)) {
          seen.push(numberOf(text(delivery.body)));
          await settleOne(subscription, delivery, { kind: "ack" });
        }
      }
    };
    const pushed = (count: number) =>
      eventually(async () => assert.equal(await admin.count(queue), 600 - count), PATIENT);
    await pushed(1);
    for (const window of [2, 5, 20, 80]) {
      subscription.resize!(window);
      await take(seen.length + window);
    }
    await take(300);
    await pushed(380);
    await eventually(async () => (await transport.size!(queue)).ready === 300, PATIENT);
    subscription.resize!(3);
    await pushed(303);
    await take(600);
    await subscription.close();
    assert.deepEqual(seen, numbers(600));
  });

  it(
    type,
    "one handler keeps the order with an open window, also through a restart",
    async ({ client }) => {
      await fill(client().bq, 3_000);
      const seen: number[] = [];
      let widest = 0;
      for (const untilCount of [1_500, 3_000]) {
        const { bq } = client();
        bq.handle(SAMPLE_URN, ({ n }) => {
          widest = Math.max(widest, bq.health().queues[0]!.window ?? 0);
          if (seen.push(Number(n)) === untilCount) void bq.stop();
        });
        if (seen.length < untilCount) await bq.run();
      }
      assert.deepEqual(seen, numbers(3_000));
      assert.ok(widest > 1);
    },
  );

  it(type, "what is on its way at the end of receiving keeps its place", async (fixture) => {
    const { client, queue } = fixture;
    await fill(client().bq, 1_500);
    const { transport } = await fixture.open();
    const seen: number[] = [];
    const stop = new AbortController();
    for (
      const [until, receiving] of [[700, stop.signal], [
        1_500,
        new AbortController().signal,
      ]] as const
    ) {
      const subscription = await transport.subscribe(queue, {
        prefetch: 400,
        receiving,
        lost() {},
      });
      while (seen.length < until) {
        const deliveries = await subscription.receive(until - seen.length, 30_000);
        seen.push(...deliveries.map(({ body }) => numberOf(text(body))));
        await Promise.all(
          subscription.settle(
            deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
          ),
        );
      }
      // The broker now pushes as many as were acknowledged.
      stop.abort();
      await subscription.close();
    }
    assert.deepEqual(seen, numbers(1_500));
  });

  it(type, "returns keep their order after the window has grown", async (fixture) => {
    const { admin, client } = fixture;
    // The broker gives each consumer a random name, so one round would be right by chance.
    for (let round = 0; round < 12; round++) {
      const queue = admin.queue();
      await admin.declare(queue, { "x-queue-type": type });
      await fill(client({ queue }).bq, 12);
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
      assert.deepEqual(await handledOf(fixture, queue, 12), numbers(12));
    }
  });

  it(type, "a window that shrinks under one handler goes back whole, in order", async (fixture) => {
    const { admin, client, queue } = fixture;
    await fill(client().bq, 30);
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
    await eventually(async () => assert.equal(await admin.count(queue), 10), PATIENT);
    subscription.resize!(3);
    await eventually(() => stop.signal.aborted, PATIENT);
    await settleOne(subscription, delivery!, { kind: "return", unstarted: true });
    await subscription.close();
    assert.deepEqual(await handledOf(fixture, queue, 30), numbers(30));
  });

  it(type, "one handler keeps the order when a surplus goes back twice", async ({ client }) => {
    await fill(client().bq, 1_500);
    const { bq, seen: events } = client({ stallAfterMs: 600 });
    const seen: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ n }) => {
      seen.push(n);
      if (n !== 600 && n !== 800) return;
      // By the stall, a surplus has gone back.
      const stalls = events.of("stalled").length;
      return events.waitFor(() => events.of("stalled").length > stalls, PATIENT);
    });
    void bq.run();
    await eventually(() => seen.length === 1_500, PATIENT);
    assert.deepEqual(seen, numbers(1_500));
  });

  for (const concurrency of [50, 200]) {
    it(
      type,
      `a clean stop of ${concurrency} handlers that end in reverse order repeats nothing`,
      async (fixture) => {
        const { admin, client, queue } = fixture;
        const { bq } = client({ concurrency });
        await fill(bq, concurrency + 5);
        const ends: (() => void)[] = [];
        bq.handle(SAMPLE_URN, () => new Promise<void>((resolve) => ends.push(resolve)));
        const run = bq.run();
        await eventually(() => ends.length === concurrency, PATIENT);
        void bq.stop();
        // Each has an acknowledgement of its own.
        for (const end of ends.toReversed()) {
          await new Promise((next) => setTimeout(next, 0)).then(end);
        }
        await run;
        await bq.close();
        // The queue has taken back the messages of the closed channel before it confirms this one.
        await admin.put(queue, "last");
        await eventually(async () => assert.equal(await admin.count(queue), 6), PATIENT);
      },
    );
  }

  it(
    type,
    "messages that wait keep their place and their attempts through pauses",
    async ({ client }) => {
      const { bq } = client({
        deadLetter: true,
        concurrency: { max: 1, perKey: 1, key: () => "one" },
      });
      await fill(bq, 60);
      const seen: unknown[] = [];
      bq.handleBatch(
        SAMPLE_URN,
        (items) => void seen.push(...items.map(({ data, ctx }) => [data.n, ctx.attempt])),
        {
          maxSize: 61,
          maxWaitMs: 600_000,
        },
      );
      void bq.run();
      const inWorker = (count: number) =>
        eventually(() => bq.health().queues[0]?.inFlight === count, PATIENT);
      for (let pause = 0; pause < 4; pause++) {
        await inWorker(60);
        bq.pause();
        await inWorker(0);
        bq.resume();
      }
      // One that comes in the moment of a pause would pass those that go back.
      await inWorker(60);
      await bq.publish(SAMPLE_URN, { n: 60 });
      await eventually(() => seen.length === 61, PATIENT);
      assert.deepEqual(seen, numbers(61).map((n) => [n, 1]));
    },
  );

  it(
    type,
    "two workers share a backlog of slow messages just after quick ones",
    async ({ admin, client, queue }) => {
      const [QUICK, SLOW] = [2_000, 200];
      await fill(client().bq, QUICK + SLOW);
      const slow = Promise.withResolvers<void>();
      const handled = new Set<unknown>();
      const [first, second] = [client({ concurrency: 2 }).bq, client({ concurrency: 2 }).bq];
      let hanging = 0;
      first.handle(
        SAMPLE_URN,
        ({ n }) => Number(n) < QUICK ? void handled.add(n) : (hanging++, slow.promise),
      );
      second.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
      void first.run();
      await eventually(() => hanging === 2, PATIENT);
      void second.run();
      // All but the two that run go to the other worker.
      await eventually(() => handled.size === QUICK + SLOW - 2, PATIENT).finally(slow.resolve);
      assert.equal(await admin.count(queue), 0);
    },
  );
}

it(
  "quorum",
  "messages that only wait outlast more pauses than the delivery limit",
  async ({ admin, client, queue }) => {
    const { bq, seen } = client({
      deadLetter: true,
      concurrency: { max: 1, perKey: 1, key: () => "one" },
    });
    await fill(bq, 40);
    const handled: number[] = [];
    bq.handleBatch(
      SAMPLE_URN,
      (items) => void handled.push(...items.map(({ data }) => Number(data.n))),
      {
        maxSize: 41,
        maxWaitMs: 600_000,
      },
    );
    void bq.run();
    for (let pause = 0; pause < 25; pause++) {
      await eventually(() => bq.health().queues[0]?.inFlight === 40, PATIENT);
      bq.pause();
      await seen.waitFor(() => seen.of("returned").length === 40 * (pause + 1), PATIENT);
      bq.resume();
    }
    await bq.publish(SAMPLE_URN, { n: 40 });
    await eventually(() => handled.length === 41, PATIENT);
    await bq.close();
    assert.deepEqual(handled.toSorted((a, b) => a - b), numbers(41));
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["promiseLimited"]);
    assert.ok(!await admin.count(`${queue}.dlq`));
  },
);

for (const author of [0, 7]) {
  // Contract: Q16.
  it("quorum", `message ${author} ends its workers, and alone gets a record`, async (fixture) => {
    const { admin, client, queue, transport, url } = fixture;
    await fill(client().bq, 30);
    const handled = new Set<unknown>();
    let crashes = 0;
    for (let hasCrashed = true; hasCrashed; crashes += Number(hasCrashed)) {
      assert.ok(crashes <= 15, "the loop does not end");
      hasCrashed = false;
      const connection = await amqp.connect(url, { noDelay: true });
      connection.on("error", () => {});
      const { bq, seen } = client(
        { deadLetter: true, concurrency: 10 },
        transport({ client: connection }),
      );
      bq.handle(SAMPLE_URN, async ({ n }) => {
        // Its neighbours are still running.
        if (n !== author) await admin.count(queue);
        hasCrashed ||= n === author;
        if (hasCrashed) destroySocket(connection);
        else handled.add(n);
      });
      const run = bq.run().catch(() => {});
      await eventually(
        () => hasCrashed || handled.size === 29 && seen.of("deadLettered").length > 0,
        PATIENT,
      );
      await bq.close();
      await run;
      if (!hasCrashed) await connection.close();
    }
    assert.equal(await admin.count(`${queue}.dlq`), 1);
    const record = bodyOf(await admin.take(`${queue}.dlq`));
    assert.equal(numberOf(record), author);
    assert.match(record, /never settled/);
  });
}

test(
  "a queue with auto-delete outlasts handlers that turn slow",
  () =>
    withFixture(broker(), async ({ admin, client, queue }) => {
      await (await admin.channel()).assertQueue(queue, { durable: true, autoDelete: true });
      const { bq, seen } = client({ stallAfterMs: 1_000 });
      await fill(bq, 600);
      const slow = Promise.withResolvers<void>();
      const handled: unknown[] = [];
      bq.handle(SAMPLE_URN, ({ n }) => (handled.push(n), n === 300 ? slow.promise : undefined));
      void bq.run();
      // By then a surplus would have gone back.
      await seen.waitFor(() => seen.of("stalled").length > 0, PATIENT).finally(slow.resolve);
      await eventually(() => handled.length === 600, PATIENT);
      assert.deepEqual(handled, numbers(600));
    }),
  { ignore, timeoutMs: 240_000 },
);

/** Handles one message with a new client. Returns the texts of its warnings `promiseLimited`. */
async function limitsOf(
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
  const [settings, loss] of [
    [{ durable: true, autoDelete: true }, /has auto-delete, so pausing or stopping/],
    [{ durable: false }, /is not durable, so a broker restart/],
    [
      { durable: true, expires: 600_000 },
      /has x-expires, so pausing or stopping its workers for too long/,
    ],
  ] as const
) {
  test(
    `a worker warns of a queue with ${JSON.stringify(settings)}, which can vanish`,
    () =>
      withFixture(broker(), async (fixture) => {
        await (await fixture.admin.channel()).assertQueue(fixture.queue, settings);
        await fill(fixture.client().bq, 1);
        assert.deepEqual((await limitsOf(fixture)).map((text) => loss.test(text)), [true]);
      }),
    { ignore, timeoutMs: 240_000 },
  );
}

for (const [declare, warns] of [[undefined, false], ["passive", true]] as const) {
  test(
    `a fair worker with a fixed prefetch and declare ${declare} ${warns ? "warns" : "is silent"}`,
    () =>
      withFixture(broker(), async (fixture) => {
        await fill(fixture.client().bq, 1);
        const concurrency = { max: 1, fair: true, key: () => "one" };
        const options = { companion: memoryCompanion(), prefetch: 100, concurrency };
        const transport = rabbitmq(broker().url, { ...(declare && { declare }) });
        const limits = await limitsOf(fixture, options, transport);
        assert.equal(/raises the prefetch that you set/.test(limits.join()), warns);
      }),
    { ignore, timeoutMs: 240_000 },
  );
}

for (
  const [type, hasCompanion, warns] of [
    ["classic", false, true],
    ["classic", true, false],
    ["quorum", false, false],
  ] as const
) {
  const worker = `a worker ${hasCompanion ? "with" : "without"} a companion`;
  it(
    type,
    `${worker} ${warns ? "warns" : "is silent"} when its first message was delivered before`,
    async (fixture) => {
      const { admin, client, queue } = fixture;
      const options = hasCompanion ? { companion: memoryCompanion() } : {};
      await fill(client().bq, 1);
      assert.deepEqual(await limitsOf(fixture, options), []);
      await fill(client().bq, 1);
      const channel = await admin.channel();
      const message = await eventually(() => channel.get(queue), PATIENT);
      channel.nack(message as amqp.GetMessage);
      assert.deepEqual(
        (await limitsOf(fixture, options)).map((text) => /does not count deliveries/.test(text)),
        warns ? [true] : [],
      );
    },
  );
}
