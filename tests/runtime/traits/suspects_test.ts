/**
 * Tests how the worker isolates a suspect on each broker, and when it dead-letters one
 * (`runtime/isolation/`).
 *
 * A _suspect_ is a message that may have crashed a worker. On its _last try_, one more crash would
 * dead-letter it. SQS and Service Bus allow 10 deliveries here, and a message is a suspect on the
 * last two: `earlier: 8` is delivery 9, and `earlier: 9` is the last. Near that limit, the
 * transport requeues a message as a _copy_, whose count starts again.
 *
 * Messages are numbered from 0. `broker.alone` lists the suspects that ran alone, in order.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { DependencyError, RateLimitError } from "@bq/core";
import type { KeyedMessage } from "@bq/core/types";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import {
  KAFKA,
  RABBITMQ,
  REDIS,
  REDIS_ZSET,
  SERVICE_BUS,
  SERVICE_BUS_SESSIONS,
  SQS,
  SQS_BUSY,
  SQS_FIFO,
} from "./brokers.ts";
import { keyed, ONE_KEY, withBroker } from "./fixture.ts";
import type { Given } from "./simulated_broker.ts";

const HEALTHY = {};
const SUSPECT = { crashes: 1 };
/** With the default `maxAttempts`, a message is dead-lettered when `crashes` reaches 3. */
const SUSPECT_ON_LAST_TRY = { crashes: 2 };
const PER_KEY = { max: 10, perKey: 1, key: ({ key }: KeyedMessage) => key ?? null };

/**
 * Returns a message whose id begins with `letter`. Suspects run by ascending id on delivery 9, and
 * by descending id on delivery 10, so that the message that crashed the worker then runs last.
 */
function withId(letter: string, given: Given): Given {
  return { ...given, body: bytes(envelope({}).replace("6f1c2a3e", letter.repeat(8))) };
}

test("Kafka: the worker isolates a suspect without leaving its consumer group", () =>
  withBroker(KAFKA, { concurrency: 5 }, async ({ broker, start }) => {
    broker.put([SUSPECT]);
    await start(() => {});
    const { alone, subscriptions } = broker;
    assert.deepEqual({ alone, subscriptions: subscriptions.length }, {
      alone: [0],
      subscriptions: 1,
    });
  }));

/** One client receives a message on the queue `orders`, and 100 ms later one on `video`. */
const TWO_QUEUES = [
  {
    // A copy would restart the delivery count, so the suspect is not requeued.
    title: "SQS: a suspect near the delivery limit waits for another queue's, with a warning",
    traits: SQS,
    messages: { orders: { earlier: 8 }, video: { earlier: 8 } },
    exceptions: ["sharedProcess"],
  },
  {
    title: "Redis: the suspects of two queues run one after the other",
    traits: REDIS,
    messages: { orders: SUSPECT, video: SUSPECT },
    exceptions: [],
  },
  {
    title: "Redis: no other queue starts a message during a suspect's last try",
    traits: REDIS,
    messages: { orders: SUSPECT_ON_LAST_TRY, video: HEALTHY },
    exceptions: [],
  },
  {
    title: "SQS FIFO: a suspect near the delivery limit waits for another queue's, with a warning",
    traits: SQS_FIFO,
    messages: { orders: { earlier: 8 }, video: { earlier: 8 } },
    exceptions: ["sharedProcess"],
  },
];

for (const { title, traits, messages, exceptions } of TWO_QUEUES) {
  test(title, () =>
    withBroker(traits, {}, async ({ bq, broker, clock, seen }) => {
      const startsMs: number[] = [];
      bq.handle(URN, () => {
        startsMs.push(clock.elapsed());
        return clock.sleep(1_000);
      });
      for (const [queue, message] of Object.entries(messages)) {
        broker.put([message]);
        void bq.consume({ queue, maxMessages: 1 });
        await clock.advance(100);
      }
      await clock.advance(5_000);
      assert.equal(seen.of("handled").length, 2);
      const gapMs = startsMs[1]! - startsMs[0]!;
      assert.ok(gapMs >= 1_000, `the handlers overlap: they started ${gapMs} ms apart`);
      assert.deepEqual(seen.of("warning").flatMap(({ exception }) => exception ?? []), exceptions);
    }));
}

// A faulty deployment usually crashes within five seconds, and no message should be blamed for it.
const LAST_TRIES_AT_STARTUP = [
  {
    name: "Redis",
    outcome: "waits while other messages run",
    traits: REDIS,
    suspect: SUSPECT_ON_LAST_TRY,
    duringStartup: { started: [1], unsettled: 1 },
  },
  {
    name: "RabbitMQ",
    outcome: "is requeued",
    traits: RABBITMQ,
    suspect: { crashes: 1, deliveriesLeft: 0 },
    duringStartup: { started: [], unsettled: 0 },
  },
];

for (const { name, outcome, traits, suspect, duringStartup } of LAST_TRIES_AT_STARTUP) {
  test(`${name}: in the client's first five seconds, a suspect on its last try ${outcome}`, () =>
    withBroker(traits, {}, async ({ broker, clock, start, started }) => {
      broker.put([suspect, HEALTHY]);
      await start(() => {});
      await clock.advance(4_999);
      assert.deepEqual({ started, unsettled: broker.unsettled }, duringStartup);

      await clock.advance(500);
      assert.deepEqual(started.toSorted(), [0, 1]);
      assert.deepEqual(broker.alone, [0]);
    }));
}

test("a long-running last try blocks other queues for 30 s, and their suspects until it finishes", () =>
  withBroker(REDIS, {}, async ({ bq, broker, clock, seen }) => {
    const startsMs: number[] = [];
    bq.handle(URN, ({ n }) => {
      startsMs.push(clock.elapsed());
      return clock.sleep(n === 0 ? 40_000 : 1);
    });
    // The last try runs from 5 s to 45 s. The other two messages arrive at 6 s and 12 s.
    const messages = { video: SUSPECT_ON_LAST_TRY, orders: HEALTHY, mails: SUSPECT };
    for (const [queue, message] of Object.entries(messages)) {
      broker.put([message]);
      void bq.run({ queues: [queue] });
      await clock.advance(6_000);
    }
    await clock.advance(30_000);
    assert.deepEqual({
      handled: seen.of("handled").map(({ queue }) => queue),
      exceptions: seen.of("warning").flatMap(({ exception }) => exception ?? []),
    }, { handled: ["orders", "video", "mails"], exceptions: [] });
    const [video, orders, mails] = startsMs.map((ms) => Math.floor(ms / 1_000));
    assert.deepEqual({ video, orders, mails }, { video: 5, orders: 5 + 30, mails: 45 });
  }));

test("SQS: further suspects near the delivery limit are requeued without waiting for handlers or long polls", () =>
  withBroker(SQS_BUSY, { concurrency: 40 }, async ({ broker, clock, start }) => {
    broker.put(1);
    await start(() => clock.sleep(10_000));
    broker.put(Array(3).fill({ earlier: 8 }));
    await clock.advance(0);
    // Message 0 is still running. The worker keeps the first suspect, message 1.
    assert.deepEqual(broker.requeued.slice(0, 2), [2, 3]);
  }));

test("RabbitMQ: a suspect gets a new consumer with a prefetch of 1", () =>
  withBroker(RABBITMQ, { concurrency: 5 }, async ({ broker, start }) => {
    broker.put([SUSPECT]);
    await start(() => {});
    const windows = broker.subscriptions.map(({ window }) => window);
    assert.deepEqual({ alone: broker.alone, windows }, { alone: [0], windows: [5, 1] });
  }));

test("Redis: the worker keeps a suspect, and requeues the messages after it", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, start, started }) => {
    broker.put([HEALTHY, SUSPECT, HEALTHY]);
    await start(() => {});
    assert.deepEqual({ requeued: broker.requeued, started }, { requeued: [2], started: [0, 1, 2] });
  }));

test("Redis: on a sorted set, a body whose count has reached maxAttempts runs alone", () =>
  withBroker(REDIS_ZSET, { maxAttempts: 3 }, async ({ broker, clock, start }) => {
    // No last try starts in the client's first five seconds.
    await clock.advance(5_000);
    broker.put(["2", "3"].map((attempts) => ({ body: bytes(envelope({ attempts })) })));
    await start(() => {});
    assert.deepEqual(broker.alone, [1]);
  }));

test("SQS: further suspects are requeued only after the pending long polls, which would receive them again", () =>
  withBroker(SQS_BUSY, { concurrency: 20 }, async ({ broker, clock, start, started }) => {
    broker.put([SUSPECT, SUSPECT, SUSPECT, HEALTHY]);
    await start(() => {});
    assert.deepEqual({ requeued: broker.requeued, started }, { requeued: [], started: [] });
    await clock.advance(30_000);
    const { requeued, alone, subscriptions } = broker;
    assert.deepEqual(
      { requeued, alone, subscriptions: subscriptions.length },
      { requeued: [1, 2], alone: [0, 1, 2], subscriptions: 1 },
    );
  }));

test("SQS: healthy messages are not requeued if a suspect is lost while long polls are pending", () =>
  withBroker(SQS_BUSY, { concurrency: 20 }, async ({ broker, clock, start, started }) => {
    broker.put([SUSPECT, HEALTHY, HEALTHY]);
    await start(() => {});
    broker.lose(0);
    await clock.advance(30_000);
    assert.deepEqual({ requeued: broker.requeued, started }, { requeued: [], started: [1, 2] });
  }));

test("SQS: a message on its last ordinary attempt is not a suspect", () =>
  withBroker({ ...SQS, maxDeliveries: 4 }, { concurrency: 10 }, async (fixture) => {
    const { broker, start, started } = fixture;
    // Delivery 3 of 4 is near the limit, but two retries explain it, as `maxAttempts` is 3.
    broker.put(Array(3).fill({ earlier: 2 }));
    await start(() => {});
    assert.deepEqual({ started, alone: broker.alone }, { started: [0, 1, 2], alone: [] });
  }));

test("SQS: at the last delivery the other suspects are requeued, so that the transport copies them", () =>
  withBroker(SQS, { concurrency: 10 }, async ({ broker, clock, start }) => {
    broker.put(Array(3).fill({ earlier: 9 }));
    await start(() => clock.sleep(100));
    assert.deepEqual(broker.requeued, [1, 2]);
    // The SQS transport copies a requeued message only if it is `unstarted`.
    const copyable = { kind: "return", unstarted: true };
    assert.deepEqual(broker.settled.map(({ settlement }) => settlement), [copyable, copyable]);
  }));

/** Queues on which a message must keep its position, so that a copy cannot replace it. */
const WITHOUT_COPIES = {
  "SQS FIFO": { ...SQS_FIFO, subscription: { ordered: true } },
  "Service Bus subscription": { ...SERVICE_BUS, forCompanion: { staysInPlace: () => true } },
};

/** Messages 0, 1 and 2 have the ids "b", "a" and "c". */
const ORDERS_BY_ID = [
  { earlier: 8, outcome: "by ascending id", order: [1, 0, 2], warns: false },
  { earlier: 9, outcome: "by descending id, with a warning", order: [2, 0, 1], warns: true },
];

for (const [name, traits] of Object.entries(WITHOUT_COPIES)) {
  for (const { earlier, outcome, order, warns } of ORDERS_BY_ID) {
    const delivery = earlier + 1;
    test(`${name}: suspects on delivery ${delivery} of 10 stay in the worker and run ${outcome}`, () =>
      withBroker(traits, { concurrency: 10 }, async ({ broker, start, warnings }) => {
        broker.put([..."bac"].map((id) => withId(id, { earlier })));
        await start(() => {});
        const { alone, requeued } = broker;
        assert.deepEqual(
          { alone, requeued, warns: warnings().includes("promiseLimited") },
          { alone: order, requeued: [], warns },
        );
      }));
  }
}

const ORDERS_WITH_HEALTHY_MESSAGE = [
  { earlier: 8, when: "before a suspect that has a delivery left", order: [1, 0] },
  { earlier: 9, when: "after a suspect on its last delivery", order: [0, 1] },
];

for (const { earlier, when, order } of ORDERS_WITH_HEALTHY_MESSAGE) {
  test(`SQS: a healthy message is not requeued, and runs ${when}`, () =>
    withBroker(SQS, { concurrency: 10 }, async ({ broker, start, started }) => {
      broker.put([{ earlier }, HEALTHY]);
      await start(() => {});
      assert.deepEqual({ started, requeued: broker.requeued }, { started: order, requeued: [] });
    }));
}

const SECOND_SUSPECTS = [
  { earlier: 8, outcome: "is requeued if it has a delivery left", requeued: [1] },
  { earlier: 9, outcome: "stays in the worker on its last delivery", requeued: [] },
];

for (const { earlier, outcome, requeued } of SECOND_SUSPECTS) {
  test(`Service Bus: a key's second suspect ${outcome}`, () =>
    withBroker(SERVICE_BUS, { concurrency: ONE_KEY }, async ({ broker, clock, start }) => {
      broker.put([{ earlier }, { earlier }]);
      await start(() => clock.sleep(100));
      assert.deepEqual(broker.requeued, requeued);
    }));

  test(`Service Bus: a session's second suspect does not overtake the first, and ${outcome}`, () =>
    withBroker(SERVICE_BUS_SESSIONS, { concurrency: 10 }, async ({ broker, clock, start }) => {
      broker.put(keyed("aa").map((message) => ({ ...message, earlier })));
      await start(() => clock.sleep(100));
      assert.deepEqual(broker.alone, [0]);
      assert.deepEqual(broker.requeued, requeued);
    }));
}

for (const [name, traits] of Object.entries({ SQS, "Service Bus": SERVICE_BUS })) {
  test(`${name}: a suspect at its last delivery does not wait for its key while another could crash the worker`, () =>
    withBroker(traits, { concurrency: PER_KEY }, async ({ broker, start }) => {
      broker.put([
        withId("a", { ...SUSPECT, key: "one" }),
        withId("c", { earlier: 9, key: "one" }),
        withId("b", { earlier: 9, key: "two" }),
      ]);
      await start(() => {});
      // Message 1 overtakes message 0, although both have the same key.
      assert.deepEqual(broker.alone.slice(0, 2), [1, 2]);
    }));

  test(`${name}: while a suspect near the delivery limit waits for a rate limit, no other suspect starts`, () =>
    withBroker(traits, {
      concurrency: PER_KEY,
      rateLimit: { max: 1, perMs: 5_000, key: PER_KEY.key },
    }, async ({ broker, clock, start }) => {
      broker.put([
        withId("c", { earlier: 9, key: "one" }),
        withId("b", { earlier: 9, key: "one" }),
        withId("a", { earlier: 9, key: "two" }),
      ]);
      await start(() => {});
      await clock.advance(10_000);
      // Message 1 waits 5 s for its key's limit. Message 2 has another key, but still runs last.
      assert.deepEqual(broker.alone, [0, 1, 2]);
    }));
}

test("Service Bus subscription: a suspect cannot be copied, so it overtakes its key's earlier message on delivery 9 of 10", () =>
  withBroker(
    WITHOUT_COPIES["Service Bus subscription"],
    { concurrency: PER_KEY },
    async ({ broker, start }) => {
      broker.put([..."ba"].map((id) => withId(id, { earlier: 8, key: "one" })));
      await start(() => {});
      assert.deepEqual({ alone: broker.alone, requeued: broker.requeued }, {
        alone: [1, 0],
        requeued: [],
      });
    },
  ));

test("SQS: a long pause of one suspect's key blocks the other suspects for only 30 s", () =>
  withBroker(SQS, {
    concurrency: PER_KEY,
    rateLimit: { max: 100, perMs: 1_000, key: PER_KEY.key },
  }, async ({ broker, clock, start }) => {
    broker.put([withId("b", { earlier: 9, key: "one" }), withId("a", { earlier: 9, key: "two" })]);
    await start(() => {
      if (broker.alone.length === 1) throw new RateLimitError(600_000, { keyOnly: true });
    });
    await clock.advance(29_000);
    assert.deepEqual(broker.alone, [0]);
    await clock.advance(11_000);
    assert.deepEqual(broker.alone, [0, 1]);

    // The first suspect runs again when its key's pause is over.
    await clock.advance(600_000);
    assert.deepEqual(broker.alone, [0, 1, 0]);
  }));

test("SQS: after suspects that have deliveries left, the worker again receives several messages at a time", () =>
  withBroker(SQS, { concurrency: 10 }, async ({ broker, start }) => {
    broker.put([SUSPECT, SUSPECT, SUSPECT]);
    broker.put(20);
    await start(() => {});
    const { answers } = broker;
    assert.ok(
      answers.slice(1).some(({ length }) => length > 1),
      `the receives returned ${JSON.stringify(answers)}`,
    );
  }));

test("Service Bus: with dead-lettering off, the message that caused the crashes goes to the sub-queue", () =>
  withBroker(SERVICE_BUS, { deadLetter: false, maxAttempts: 3 }, async (fixture) => {
    const { broker, seen, start, started } = fixture;
    broker.put([{ crashes: 4 }]);
    await start(() => {});
    const kinds = broker.settled.map(({ settlement }) => settlement.kind);
    assert.deepEqual({ started, kinds }, { started: [], kinds: ["deadLetterNatively"] });
    assert.match(String(seen.of("failed")[0]?.error), /delivered 4 times and never settled/);
  }));

test("Redis: with dead-lettering off, a message that keeps crashing runs alone and is not dropped", () =>
  withBroker(REDIS, { deadLetter: false, maxAttempts: 3 }, async ({ broker, start, started }) => {
    broker.put([{ crashes: 4 }]);
    await start(() => {});
    assert.deepEqual({ started, alone: broker.alone }, { started: [0], alone: [0] });
  }));

test("while a suspect's dependency fails, the suspect backs off, other suspects wait, and healthy messages run", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, clock, start, started }) => {
    const firstSuspect = 0;
    const healthy = 4;
    broker.put(Array(4).fill(SUSPECT));
    await start((n) => {
      if (n !== healthy) throw new DependencyError("the database is down");
    });
    await clock.advance(10_000);
    broker.put([HEALTHY]);
    await clock.advance(10_000);
    assert.deepEqual(new Set(started), new Set([firstSuspect, healthy]));
    // The bound is a budget for 20 s. Without a backoff, the suspect would run far more often.
    assert.ok(started.length <= 12, `${started.length} runs`);
  }));
