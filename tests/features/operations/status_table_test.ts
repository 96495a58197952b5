/**
 * Half an hour of each incident and of healthy systems, on the fake clock. The status is right at every minute.
 *
 * @module
 * @level short
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { diagnose, statuses } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, SECOND, start, URN, withFixture } from "../companion/fixture.ts";

const HEALTHY = /^(working|idle)\./;
const OTHER = "urn:babel:mail:send";

interface Scene {
  wait(seconds: number): Promise<unknown>;
  /** Starts another worker. The function that it returns ends its reports, as a kill does. */
  worker(urn: string, options?: BabelQueueOptions): () => void;
}

interface System {
  /** The label and the reason, from the minute `from` on. */
  readonly shows: RegExp;
  readonly from?: number;
  /** Seconds between two publishes, and the messages of each. */
  readonly traffic?: readonly [seconds: number, count: number];
  /** Returns the seconds that a handler takes, or throws. Without it there is no worker. */
  work?(n: number, attempt: number): number;
  readonly urn?: string;
  readonly options?: BabelQueueOptions;
  /** The worker dies after half a minute. */
  readonly dies?: true;
  /** The broker cannot tell the age of its first message, as RabbitMQ and SQS cannot. */
  readonly hidesAge?: true;
  /** Runs beside the traffic. */
  meanwhile?(scene: Scene): Promise<unknown>;
  setUp?(bq: BabelQueue): Promise<unknown>;
}

const fail = (): never => {
  throw new Error("login refused");
};
const ALL_FAIL =
  /^failing\. 100 % of the last \d+ attempts failed, most of them for 'urn:babel:orders:remind'/;
const BEHIND = {
  shows: /^falling behind.* Add workers/,
  from: 3,
  traffic: [10, 20],
  work: () => 12,
} as const;
const LONG_JOBS = {
  from: 2,
  traffic: [100, 2],
  work: () => 100,
  options: { concurrency: 2 },
  setUp: (bq: BabelQueue) => bq.publish(URN, {}),
} as const;

const NEW = "urn:babel:orders:new";
const RELEASED = {
  urn: NEW,
  traffic: [3_600, 3],
  work: () => 0,
  options: { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 30 * SECOND },
} as const;

/** Kills workers, each a minute after its start. */
function crashes(times: number, atOnce = 1): NonNullable<System["meanwhile"]> {
  return async ({ wait, worker }) => {
    for (let n = 0; n < times; n++) {
      const kills = Array.from({ length: atOnce }, () => worker(URN));
      await wait(60);
      for (const kill of kills) kill();
      await wait(6);
    }
  };
}

const SYSTEMS: Record<string, System> = {
  "every handler throws, and retries wait": {
    shows: ALL_FAIL,
    work: fail,
    options: { maxAttempts: 8, retry: { baseMs: 60 * SECOND } },
  },
  "every handler of a quiet queue throws, and messages are dropped": {
    shows: ALL_FAIL,
    from: 3,
    traffic: [100, 1],
    work: fail,
    options: { deadLetter: false },
  },
  "one URN fails": {
    shows: /^failing\. [34]\d %.*mail:send/,
    from: 2,
    work: (n) => n % 5 === 4 ? fail() : 0,
  },
  "no handler has the URN": {
    shows: /^failing.*orders:new/,
    work: () => 0,
    urn: "urn:babel:orders:new",
  },
  "a URN without a handler is released forever": {
    ...RELEASED,
    shows:
      /^no handler\. The workers have been releasing messages with the URN 'urn:babel:orders:new' for \d+ minutes/,
    from: 16,
  },
  "healthy: a URN is released until a deploy ends after ten minutes": {
    ...RELEASED,
    shows: HEALTHY,
    meanwhile: ({ wait, worker }) => wait(600).then(() => worker(NEW)),
  },
  "healthy: an old worker releases what a new one handles": {
    ...RELEASED,
    shows: /^(?!.*no handler)/,
    traffic: [20, 5],
    meanwhile: ({ wait, worker }) => wait(60).then(() => worker(NEW)),
  },
  "a worker crashes every minute": {
    shows: /workers crashing\. \d+ workers ended without a clean stop/,
    from: 4,
    traffic: [3_600, 0],
    meanwhile: crashes(28),
  },
  "healthy: five workers are killed at once": {
    shows: HEALTHY,
    traffic: [3_600, 0],
    work: () => 0,
    meanwhile: crashes(1, 5),
  },
  "healthy again after four crashes": {
    shows: HEALTHY,
    from: 10,
    traffic: [3_600, 0],
    work: () => 0,
    meanwhile: crashes(4),
  },
  "the only worker died, and that of another queue starts": {
    shows: /^workers silent/,
    traffic: [3_600, 1],
    work: () => 60,
    dies: true,
    meanwhile: ({ wait, worker }) => wait(120).then(() => worker(URN, { queue: "other" })),
  },
  "healthy: one bad message has many attempts": {
    shows: HEALTHY,
    traffic: [300, 1],
    work: (n) => n === 0 ? fail() : 0,
    options: { maxAttempts: 20 },
  },
  "a backlog grows": BEHIND,
  "a backlog grows on a broker that hides its age": { ...BEHIND, hidesAge: true },
  "a backlog grows while a handler slot is free": {
    ...BEHIND,
    options: { concurrency: { max: 11, perKey: 10, key: () => "one", lookAhead: 1 } },
  },
  "the only worker died inside a handler": {
    shows: /^workers silent/,
    traffic: [3_600, 1],
    work: () => 60,
    dies: true,
  },
  "9 of 10 handlers hang": {
    shows: /^workers stalled\. 9 of 10 handlers(?!.*Add workers)/,
    from: 2,
    work: (n) => n < 9 ? 3_600 : 9,
  },
  "all handlers hang": { shows: /^workers stalled/, from: 2, work: () => 3_600 },
  "long jobs begin to hang": {
    ...LONG_JOBS,
    shows: /^workers stalled/,
    from: 8,
    work: (n) => n > 2 ? 3_600 : 100,
  },
  "an operator has paused": {
    shows: /^paused/,
    work: () => 0,
    setUp: async (bq) => (await companionAdmin(bq)).pause("default"),
  },
  "no worker runs": { shows: /^no worker/ },
  "timers are overdue": {
    shows: /^timers overdue/,
    from: 2,
    traffic: [3_600, 0],
    setUp: (bq) => bq.publish(URN, {}, { delayMs: SECOND }),
  },
  "healthy: jobs take 100 s": { ...LONG_JOBS, shows: HEALTHY },
  "healthy: a few messages are retried": {
    shows: HEALTHY,
    work: (n, attempt) => n % 10 === 0 && attempt === 1 ? fail() : 1,
    options: { retry: { baseMs: 90 * SECOND } },
  },
  "healthy: bursts, and one bad message": {
    shows: HEALTHY,
    traffic: [290, 100],
    work: (n) => n === 0 ? fail() : 3,
  },
  "healthy: nothing comes": { shows: /^idle/, traffic: [3_600, 0], work: () => 0 },
  "healthy again after five minutes of failures": {
    shows: HEALTHY,
    from: 8,
    work: (n) => n < 60 ? fail() : 0,
  },
};

/** Returns what an operator reads at each minute. */
async function play(
  { traffic: [seconds, length] = [5, 1], work, ...system }: System,
  minutes: number,
) {
  const shown: string[] = [];
  await withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client(
      {},
      (transport) => system.hidesAge ? Object.assign(transport, { peek: undefined }) : transport,
    );
    if (system.dies) {
      // On Redis only a worker recovers an expired lease.
      bq.transport.size = () => Promise.resolve({ ready: 0, delayed: 0, inFlight: 1 });
    }
    await system.setUp?.(bq);
    const over = Promise.withResolvers<void>();
    const sleep: typeof clock.sleep = (ms, signal) =>
      clock.sleep(ms, signal).then(() =>
        system.dies && clock.elapsed() > 30 * SECOND ? over.promise : undefined
      );
    if (work) {
      const worker = client({
        concurrency: 10,
        handlerTimeoutMs: HOUR,
        pollTimeoutMs: 20 * SECOND,
        clock: { ...clock, sleep },
        ...system.options,
      }).bq;
      for (const urn of [URN, OTHER]) {
        worker.handle(urn, ({ n }, { attempt }) => sleep(work(Number(n), attempt) * SECOND));
      }
      await start(worker, clock);
    }
    void system.meanwhile?.({
      wait: (seconds) => clock.sleep(seconds * SECOND),
      worker(urn, options) {
        let isKilled = false;
        const sleep: typeof clock.sleep = (ms, signal) =>
          clock.sleep(ms, signal).then(() => isKilled ? over.promise : undefined);
        const { bq } = client({
          pollTimeoutMs: 20 * SECOND,
          clock: { ...clock, sleep },
          ...options,
        });
        if (shown.length < minutes) void bq.handle(urn, () => {}).run();
        return () => void (isKilled = true);
      },
    });
    let n = 0;
    const next = () => ({
      message: n % 5 === 4 && seconds === 5 ? OTHER : system.urn ?? URN,
      data: { n: n++ },
    });
    void (async () => {
      for (; shown.length < minutes; await clock.sleep(seconds * SECOND)) {
        await bq.publishMany(Array.from({ length }, next));
      }
    })();
    while (shown.length < minutes) {
      await clock.advance(60 * SECOND);
      const { status, further } = (await statuses(bq, { queues: ["default"] }))[0]!;
      shown.push(
        [status, ...further].map(({ label, reason, cure }) => `${label}. ${reason} ${cure}`).join(
          " ",
        ),
      );
    }
    over.resolve();
  });
  return shown;
}

for (const [name, system] of Object.entries(SYSTEMS)) {
  test(`the status for half an hour: ${name}`, async () => {
    for (const [at, text] of (await play(system, 30)).entries()) {
      if (at + 1 >= (system.from ?? 1)) {
        assert.match(text, system.shows, `minute ${at + 1}: ${text}`);
      }
    }
  });
}

test("an explicit stallAfterMs holds for jobs that are known to be long", async () => {
  const shown = await play({
    ...LONG_JOBS,
    shows: HEALTHY,
    options: { concurrency: 2, stallAfterMs: 60 * SECOND },
  }, 3);
  assert.match(shown[2]!, /^workers stalled/);
});

test("a failing queue keeps its state, has its rates, and is a warning of doctor", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ deadLetter: false });
    await bq.publishMany(Array.from({ length: 10 }, (_, n) => ({ message: URN, data: { n } })));
    await start(bq.handle(URN, ({ n }) => n === 0 || fail()), clock);
    await clock.advance(60 * SECOND - clock.now() % (60 * SECOND));
    const { status: { state, condition }, perMinute } = (await statuses(bq))[0]!;
    const level = (await diagnose(bq)).find(({ check }) => check === "failing")?.level;
    assert.deepEqual({ state, condition, perMinute, level }, {
      state: "idle",
      condition: "failing",
      perMinute: { handled: 1, failed: 27 },
      level: "warning",
    });
  }));

test("doctor warns of a URN that is released for an hour, and not for five minutes", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...RELEASED.options, pollTimeoutMs: 20 * SECOND });
    await bq.publish(NEW, {});
    await start(bq.handle(URN, () => {}), clock);
    const warningsAfter = async (minutes: number): Promise<string> => {
      await clock.advance(minutes * 60 * SECOND);
      return (await diagnose(bq)).filter(({ level }) => level !== "ok").map((one) => one.message)
        .join();
    };
    assert.equal(await warningsAfter(5), "");
    assert.match(await warningsAfter(55), /^no handler.*orders:new/);
  }));

test("without a companion, doctor calls only an empty queue ok, and says what it has not checked", async () => {
  const bq = new BabelQueue(memory(), { onEvent() {} });
  await bq.publish(URN, {}, { queue: "ready" });
  await bq.publish(URN, {}, { queue: "delayed", delayMs: HOUR });
  const found = await diagnose(bq, { queues: ["empty", "ready", "delayed"] });
  await bq.close();
  const [empty, ready, delayed] = found.filter(({ queue }) => queue);
  assert.deepEqual({ empty: empty!.level, ready: ready!.unchecked, delayed: delayed!.unchecked }, {
    empty: "ok",
    ready: true,
    delayed: true,
  });
  assert.match(
    delayed!.message,
    /^Cannot check .*hung or failing.* 1 message is waiting for a retry/,
  );
});

test("the messages that wait during a short pause are no backlog", async () => {
  const shown = await play(SYSTEMS["an operator has paused"]!, 14);
  assert.doesNotMatch(shown.join(), /falling behind/);
});
