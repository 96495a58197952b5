/**
 * How the worker gets a suspect of a crash alone on each broker, and when it gives up on one.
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
const PER_KEY = { max: 10, perKey: 1, key: ({ key }: KeyedMessage) => key ?? null };

test("Kafka: the worker stays in its group for a suspect", () =>
  withBroker(KAFKA, { concurrency: 5 }, async ({ broker, start }) => {
    broker.put([SUSPECT]);
    await start(() => {});
    const { alone, subscriptions } = broker;
    assert.deepEqual({ alone, subscriptions: subscriptions.length }, {
      alone: [0],
      subscriptions: 1,
    });
  }));

const TWO_QUEUES = [
  [
    "SQS: a suspect waits for another queue, because a copy would count from 0",
    SQS,
    { earlier: 8 },
    { earlier: 8 },
    true,
  ],
  ["Redis: the suspects of two queues take turns", REDIS, SUSPECT, SUSPECT, false],
  [
    "Redis: no other queue starts a message during a last chance",
    REDIS,
    { crashes: 2 },
    HEALTHY,
    false,
  ],
  [
    "SQS FIFO: a suspect near the limit that must wait for another queue is a warning",
    SQS_FIFO,
    { earlier: 8 },
    { earlier: 8 },
    true,
  ],
] as const;

for (const [name, traits, first, second, warns] of TWO_QUEUES) {
  test(name, () =>
    withBroker(traits, {}, async ({ bq, broker, clock, seen }) => {
      const startsMs: number[] = [];
      bq.handle(URN, () => (startsMs.push(clock.elapsed()), clock.sleep(1_000)));
      for (const [queue, message] of [["orders", first], ["video", second]] as const) {
        broker.put([message]);
        void bq.consume({ queue, maxMessages: 1 });
        await clock.advance(100);
      }
      await clock.advance(5_000);
      assert.deepEqual({
        handled: seen.of("handled").length,
        overlaps: startsMs[1]! - startsMs[0]! < 1_000,
        exceptions: seen.of("warning").flatMap(({ exception }) => exception ?? []),
      }, { handled: 2, overlaps: false, exceptions: warns ? ["sharedProcess"] : [] });
    }));
}

for (
  const [name, traits, suspect, meanwhile] of [
    ["Redis: other messages pass", REDIS, { crashes: 2 }, { started: [1], unsettled: 1 }],
    ["RabbitMQ: the worker requeues", RABBITMQ, { crashes: 1, deliveriesLeft: 0 }, {
      started: [],
      unsettled: 0,
    }],
  ] as const
) {
  test(`${name} a suspect at its last chance until the client is five seconds old`, () =>
    withBroker(traits, {}, async ({ broker, clock, start, started }) => {
      broker.put([suspect, HEALTHY]);
      await start(() => {});
      await clock.advance(4_999);
      assert.deepEqual({ started, unsettled: broker.unsettled }, meanwhile);
      await clock.advance(500);
      assert.deepEqual({ started: started.toSorted(), alone: broker.alone }, {
        started: [0, 1],
        alone: [0],
      });
    }));
}

test("a last chance that is a long job holds the other queues for 30 s, and their suspects to its end", () =>
  withBroker(REDIS, {}, async ({ bq, broker, clock, seen }) => {
    bq.handle(URN, ({ n }) => clock.sleep(n === 0 ? 40_000 : 1));
    for (
      const [queue, message] of [["video", { crashes: 2 }], ["orders", HEALTHY], [
        "mails",
        SUSPECT,
      ]] as const
    ) {
      broker.put([message]);
      void bq.run({ queues: [queue] });
      await clock.advance(6_000);
    }
    await clock.advance(30_000);
    assert.deepEqual({
      handled: seen.of("handled").map(({ queue }) => queue),
      exceptions: seen.of("warning").flatMap(({ exception }) => exception ?? []),
    }, { handled: ["orders", "video", "mails"], exceptions: [] });
  }));

test("SQS: suspects near the limit wait neither for running handlers nor for long polls before they are copied", () =>
  withBroker(SQS_BUSY, { concurrency: 40 }, async ({ broker, clock, start }) => {
    broker.put(1);
    await start(() => clock.sleep(10_000));
    broker.put(Array(3).fill({ earlier: 8 }));
    await clock.advance(0);
    assert.deepEqual(broker.requeued.slice(0, 2), [2, 3]);
  }));

test("RabbitMQ: a suspect gets a new consumer with a prefetch of 1", () =>
  withBroker(RABBITMQ, { concurrency: 5 }, async ({ broker, start }) => {
    broker.put([SUSPECT]);
    await start(() => {});
    const windows = broker.subscriptions.map(({ window }) => window);
    assert.deepEqual({ alone: broker.alone, windows }, { alone: [0], windows: [5, 1] });
  }));

test("Redis: the worker keeps a suspect, and requeues the messages behind it", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, start, started }) => {
    broker.put([HEALTHY, SUSPECT, HEALTHY]);
    await start(() => {});
    assert.deepEqual({ requeued: broker.requeued, started }, { requeued: [2], started: [0, 1, 2] });
  }));

test("Redis: on a sorted set, a body whose count has reached maxAttempts runs alone", () =>
  withBroker(REDIS_ZSET, { maxAttempts: 3 }, async ({ broker, clock, start }) => {
    await clock.advance(5_000);
    broker.put(["2", "3"].map((attempts) => ({ body: bytes(envelope({ attempts })) })));
    await start(() => {});
    assert.deepEqual(broker.alone, [1]);
  }));

test("SQS: further suspects are requeued only after the open long polls, which would take them again", () =>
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

test("SQS: healthy messages are not requeued when their suspect is lost during the long polls", () =>
  withBroker(SQS_BUSY, { concurrency: 20 }, async ({ broker, clock, start, started }) => {
    broker.put([SUSPECT, HEALTHY, HEALTHY]);
    await start(() => {});
    broker.lose(0);
    await clock.advance(30_000);
    assert.deepEqual({ requeued: broker.requeued, started }, { requeued: [], started: [1, 2] });
  }));

test("SQS: the last ordinary attempt makes no suspect", () =>
  withBroker({ ...SQS, maxDeliveries: 4 }, { concurrency: 10 }, async (fixture) => {
    const { broker, start, started } = fixture;
    broker.put(Array(3).fill({ earlier: 2 }));
    await start(() => {});
    assert.deepEqual({ started, alone: broker.alone }, { started: [0, 1, 2], alone: [] });
  }));

test("SQS: at the last delivery the other suspects are requeued, so that the transport copies them", () =>
  withBroker(SQS, { concurrency: 10 }, async ({ broker, clock, start }) => {
    broker.put(Array(3).fill({ earlier: 9 }));
    await start(() => clock.sleep(100));
    assert.deepEqual(broker.requeued, [1, 2]);
  }));

const WITHOUT_COPIES = {
  "SQS FIFO": { ...SQS_FIFO, subscription: { ordered: true } },
  "a subscription of Service Bus": { ...SERVICE_BUS, forCompanion: { staysInPlace: () => true } },
};

for (const [name, traits] of Object.entries(WITHOUT_COPIES)) {
  for (const [earlier, order] of [[8, [1, 0, 2]], [9, [2, 0, 1]]] as const) {
    test(`${name}: suspects stay, and their order turns round at the last delivery: ${earlier + 1} of 10`, () =>
      withBroker(traits, { concurrency: 10 }, async ({ broker, start, warnings }) => {
        broker.put([..."bac"].map((id) => withId(id, { earlier })));
        await start(() => {});
        const { alone, requeued } = broker;
        assert.deepEqual(
          { alone, requeued, warns: warnings().includes("promiseLimited") },
          { alone: order, requeued: [], warns: earlier === 9 },
        );
      }));
  }
}

for (const [earlier, order] of [[8, [1, 0]], [9, [0, 1]]] as const) {
  test(`SQS: a healthy message is not requeued, and runs first unless the suspect has no delivery left: ${earlier + 1} of 10`, () =>
    withBroker(SQS, { concurrency: 10 }, async ({ broker, start, started }) => {
      broker.put([{ earlier }, HEALTHY]);
      await start(() => {});
      assert.deepEqual({ started, requeued: broker.requeued }, { started: order, requeued: [] });
    }));

  test(`Service Bus: a suspect behind another of its key is requeued if it has a delivery left: ${earlier + 1} of 10`, () =>
    withBroker(SERVICE_BUS, { concurrency: ONE_KEY }, async ({ broker, clock, start }) => {
      broker.put([{ earlier }, { earlier }]);
      await start(() => clock.sleep(100));
      assert.deepEqual(broker.requeued, earlier === 8 ? [1] : []);
    }));

  test(`Service Bus: so is a suspect behind another of its session, which it never passes: ${earlier + 1} of 10`, () =>
    withBroker(SERVICE_BUS_SESSIONS, { concurrency: 10 }, async ({ broker, clock, start }) => {
      broker.put(keyed("aa").map((one) => ({ ...one, earlier })));
      await start(() => clock.sleep(100));
      const { alone, requeued } = broker;
      assert.deepEqual({ alone, requeued }, { alone: [0], requeued: earlier === 8 ? [1] : [] });
    }));
}

/** Returns a message whose id begins with a letter. */
function withId(letter: string, given: Given): Given {
  return { ...given, body: bytes(envelope({}).replace("6f1c2a3e", letter.repeat(8))) };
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
      assert.deepEqual(broker.alone, [0, 1, 2]);
    }));
}

test("a subscription of Service Bus takes no copy, so a suspect passes its key one delivery earlier", () =>
  withBroker(
    WITHOUT_COPIES["a subscription of Service Bus"],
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

test("SQS: the long pause of one suspect's key holds the other suspects for 30 s only", () =>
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
    await clock.advance(600_000);
    assert.deepEqual(broker.alone, [0, 1, 0]);
  }));

test("SQS: after suspects that have deliveries left, the worker takes several messages again", () =>
  withBroker(SQS, { concurrency: 10 }, async ({ broker, start }) => {
    broker.put([SUSPECT, SUSPECT, SUSPECT]);
    broker.put(20);
    await start(() => {});
    const { answers } = broker;
    assert.ok(answers.slice(1).some(({ length }) => length > 1), JSON.stringify(answers));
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

test("Redis: with dead-lettering off, crashes alone drop no message", () =>
  withBroker(REDIS, { deadLetter: false, maxAttempts: 3 }, async ({ broker, start, started }) => {
    broker.put([{ crashes: 4 }]);
    await start(() => {});
    assert.deepEqual({ started, alone: broker.alone }, { started: [0], alone: [0] });
  }));

test("while the dependency of a suspect fails, it backs off, the other suspects wait, and healthy messages run", () =>
  withBroker(REDIS, { concurrency: 5 }, async ({ broker, clock, start, started }) => {
    broker.put(Array(4).fill(SUSPECT));
    await start(() => {
      if (started.at(-1) !== 4) throw new DependencyError("the database is down");
    });
    await clock.advance(10_000);
    broker.put([HEALTHY]);
    await clock.advance(10_000);
    assert.deepEqual(new Set(started), new Set([0, 4]));
    assert.ok(started.length <= 12, `${started.length} runs`);
  }));
