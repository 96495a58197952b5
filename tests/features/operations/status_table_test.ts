/**
 * Tests `statuses()` and `diagnose()` (`features/operations/status/`) on the fake clock.
 *
 * A _scenario_ describes the traffic and workers of an incident or of a healthy system. It runs for
 * 30 minutes, and the queue's status is checked after each minute.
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

const HEALTHY = /^(working|waiting|idle)\./;
const OTHER_URN = "urn:babel:mail:send";

interface ScenarioControls {
  waitSeconds(seconds: number): Promise<unknown>;
  /** Starts another worker. Returns a function that stops its reports, as if it were killed. */
  startWorker(urn: string, options?: BabelQueueOptions): () => void;
}

interface Scenario {
  /** Must match the status text, which has the label, reason and cure of each status. */
  readonly expected: RegExp;
  /** The first minute that is checked. The default is 1. */
  readonly fromMinute?: number;
  /** The default is one message every 5 s. At that interval, every fifth has `OTHER_URN`. */
  readonly traffic?: { readonly everySeconds: number; readonly count: number };
  /** Returns the seconds that message number `n` takes, or throws. If omitted, no worker starts. */
  work?(n: number, attempt: number): number;
  /** The URN to publish instead of `URN`. */
  readonly urn?: string;
  readonly options?: BabelQueueOptions;
  /** The worker dies after half a minute. */
  readonly dies?: true;
  /** The broker cannot report the age of its first message, like RabbitMQ and SQS. */
  readonly hidesAge?: true;
  /** Runs concurrently with the traffic. */
  meanwhile?(scene: ScenarioControls): Promise<unknown>;
  setUp?(bq: BabelQueue): Promise<unknown>;
}

const fail = (): never => {
  throw new Error("login refused");
};
const ALL_FAIL =
  /^failing\. 100 % of the last \d+ attempts failed, most of them for 'urn:babel:orders:remind'/;
const GROWING_BACKLOG = {
  expected: /^falling behind.* Add workers/,
  fromMinute: 3,
  traffic: { everySeconds: 10, count: 20 },
  work: () => 12,
} as const;
const LONG_JOBS = {
  fromMinute: 2,
  traffic: { everySeconds: 100, count: 2 },
  work: () => 100,
  options: { concurrency: 2 },
  setUp: (bq: BabelQueue) => bq.publish(URN, {}),
} as const;

const NEW_URN = "urn:babel:orders:new";
const RELEASES_UNKNOWN_URN = {
  urn: NEW_URN,
  traffic: { everySeconds: 3_600, count: 3 },
  work: () => 0,
  options: { onUnknownUrn: "release", unknownUrnReleaseDelayMs: 30 * SECOND },
} as const;

/** Kills workers, each a minute after its start. */
function crashes(times: number, workersPerCrash = 1): NonNullable<Scenario["meanwhile"]> {
  return async ({ waitSeconds, startWorker }) => {
    for (let n = 0; n < times; n++) {
      const kills = Array.from({ length: workersPerCrash }, () => startWorker(URN));
      await waitSeconds(60);
      for (const kill of kills) kill();
      await waitSeconds(6);
    }
  };
}

const SCENARIOS: Record<string, Scenario> = {
  "every handler throws, and retries wait": {
    expected: ALL_FAIL,
    work: fail,
    options: { maxAttempts: 8, retry: { baseMs: 60 * SECOND } },
  },
  "every handler of a quiet queue throws, and messages are dropped": {
    expected: ALL_FAIL,
    fromMinute: 3,
    traffic: { everySeconds: 100, count: 1 },
    work: fail,
    options: { deadLetter: false },
  },
  "one URN fails": {
    expected: /^failing\. [34]\d %.*mail:send/,
    fromMinute: 2,
    work: (n) => n % 5 === 4 ? fail() : 0,
  },
  "no handler has the URN": {
    expected: /^failing.*orders:new/,
    work: () => 0,
    urn: "urn:babel:orders:new",
  },
  "a URN without a handler is released forever": {
    ...RELEASES_UNKNOWN_URN,
    expected:
      /^no handler\. The workers have been releasing messages with the URN 'urn:babel:orders:new' for \d+ minutes/,
    // For the first 15 minutes, a rolling deploy could explain the missing handler.
    fromMinute: 16,
  },
  "healthy: a URN is released until a deploy ends after ten minutes": {
    ...RELEASES_UNKNOWN_URN,
    expected: HEALTHY,
    meanwhile: ({ waitSeconds, startWorker }) => waitSeconds(600).then(() => startWorker(NEW_URN)),
  },
  "healthy: an old worker releases what a new one handles": {
    ...RELEASES_UNKNOWN_URN,
    expected: /^(?!.*no handler)/,
    traffic: { everySeconds: 20, count: 5 },
    meanwhile: ({ waitSeconds, startWorker }) => waitSeconds(60).then(() => startWorker(NEW_URN)),
  },
  "a worker crashes every minute": {
    expected: /workers crashing\. \d+ workers ended without a clean stop/,
    fromMinute: 4,
    traffic: { everySeconds: 3_600, count: 0 },
    meanwhile: crashes(28),
  },
  "healthy: five workers are killed simultaneously": {
    expected: HEALTHY,
    traffic: { everySeconds: 3_600, count: 0 },
    work: () => 0,
    meanwhile: crashes(1, 5),
  },
  "healthy again after four crashes": {
    expected: HEALTHY,
    fromMinute: 10,
    traffic: { everySeconds: 3_600, count: 0 },
    work: () => 0,
    meanwhile: crashes(4),
  },
  "the only worker died, and another queue's worker starts": {
    expected: /^workers silent/,
    traffic: { everySeconds: 3_600, count: 1 },
    work: () => 60,
    dies: true,
    meanwhile: ({ waitSeconds, startWorker }) =>
      waitSeconds(120).then(() => startWorker(URN, { queue: "other" })),
  },
  "healthy: one bad message has many attempts": {
    expected: HEALTHY,
    traffic: { everySeconds: 300, count: 1 },
    work: (n) => n === 0 ? fail() : 0,
    options: { maxAttempts: 20 },
  },
  "a backlog grows": GROWING_BACKLOG,
  "a backlog grows on a broker that hides its age": { ...GROWING_BACKLOG, hidesAge: true },
  "a backlog grows while a handler slot is free": {
    ...GROWING_BACKLOG,
    expected: /^key backlog.*concurrency.fair.* falling behind.* Add workers/,
    options: { concurrency: { max: 11, perKey: 10, key: () => "one", lookAhead: 1 } },
  },
  "the only worker died inside a handler": {
    expected: /^workers silent/,
    traffic: { everySeconds: 3_600, count: 1 },
    work: () => 60,
    dies: true,
  },
  "9 of 10 handlers hang": {
    expected: /^workers stalled\. 9 of 10 handlers(?!.*Add workers)/,
    fromMinute: 2,
    work: (n) => n < 9 ? 3_600 : 9,
  },
  "all handlers hang": { expected: /^workers stalled/, fromMinute: 2, work: () => 3_600 },
  "long jobs begin to hang": {
    ...LONG_JOBS,
    expected: /^workers stalled/,
    fromMinute: 8,
    work: (n) => n > 2 ? 3_600 : 100,
  },
  "an operator has paused the queue": {
    expected: /^paused/,
    work: () => 0,
    setUp: async (bq) => (await companionAdmin(bq)).pause("default"),
  },
  "no worker runs": { expected: /^no worker/ },
  "timers are overdue": {
    expected: /^timers overdue.* Check that a worker reads this queue/,
    fromMinute: 2,
    traffic: { everySeconds: 3_600, count: 0 },
    setUp: (bq) => bq.publish(URN, {}, { delayMs: SECOND }),
  },
  "healthy: jobs take 100 s": { ...LONG_JOBS, expected: HEALTHY },
  "healthy: a few messages are retried": {
    expected: HEALTHY,
    work: (n, attempt) => n % 10 === 0 && attempt === 1 ? fail() : 1,
    options: { retry: { baseMs: 90 * SECOND } },
  },
  "healthy: bursts, and one bad message": {
    expected: HEALTHY,
    traffic: { everySeconds: 290, count: 100 },
    work: (n) => n === 0 ? fail() : 3,
  },
  "healthy: no messages arrive": {
    expected: /^idle/,
    traffic: { everySeconds: 3_600, count: 0 },
    work: () => 0,
  },
  "healthy again after five minutes of failures": {
    expected: HEALTHY,
    fromMinute: 8,
    work: (n) => n < 60 ? fail() : 0,
  },
};

/** Runs a scenario, and returns the status text after each minute. */
async function runScenario(scenario: Scenario, minutes: number): Promise<string[]> {
  const { work, traffic = { everySeconds: 5, count: 1 } } = scenario;
  const statusTexts: string[] = [];
  await withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client(
      {},
      (transport) => scenario.hidesAge ? Object.assign(transport, { peek: undefined }) : transport,
    );
    if (scenario.dies) {
      // On Redis only a worker recovers an expired lease.
      bq.transport.size = () => Promise.resolve({ ready: 0, delayed: 0, inFlight: 1 });
    }
    // A publisher that stayed open would send an overdue timer itself.
    const { bq: script } = client();
    await scenario.setUp?.(script);
    await script.close();

    // To simulate a dead worker, its sleeps do not return until the scenario has finished.
    const finished = Promise.withResolvers<void>();
    const sleep: typeof clock.sleep = (ms, signal) =>
      clock.sleep(ms, signal).then(() =>
        scenario.dies && clock.elapsed() > 30 * SECOND ? finished.promise : undefined
      );
    if (work) {
      const worker = client({
        concurrency: 10,
        handlerTimeoutMs: HOUR,
        pollTimeoutMs: 20 * SECOND,
        clock: { ...clock, sleep },
        ...scenario.options,
      }).bq;
      for (const urn of [URN, OTHER_URN]) {
        worker.handle(urn, ({ n }, { attempt }) => sleep(work(Number(n), attempt) * SECOND));
      }
      await start(worker, clock);
    }

    void scenario.meanwhile?.({
      waitSeconds: (seconds) => clock.sleep(seconds * SECOND),
      startWorker(urn, options) {
        let isKilled = false;
        const sleep: typeof clock.sleep = (ms, signal) =>
          clock.sleep(ms, signal).then(() => isKilled ? finished.promise : undefined);
        const { bq } = client({
          pollTimeoutMs: 20 * SECOND,
          clock: { ...clock, sleep },
          ...options,
        });
        if (statusTexts.length < minutes) void bq.handle(urn, () => {}).run();
        return () => {
          isKilled = true;
        };
      },
    });

    let messageCount = 0;
    const nextMessage = () => {
      const n = messageCount++;
      const hasOtherUrn = n % 5 === 4 && traffic.everySeconds === 5;
      return { message: hasOtherUrn ? OTHER_URN : scenario.urn ?? URN, data: { n } };
    };
    const publishTraffic = async (): Promise<void> => {
      while (statusTexts.length < minutes) {
        await bq.publishMany(Array.from({ length: traffic.count }, nextMessage));
        await clock.sleep(traffic.everySeconds * SECOND);
      }
    };
    void publishTraffic();

    while (statusTexts.length < minutes) {
      await clock.advance(60 * SECOND);
      const { status, further } = (await statuses(bq, { queues: ["default"] }))[0]!;
      statusTexts.push(
        [status, ...further].map(({ label, reason, cure }) => `${label}. ${reason} ${cure}`).join(
          " ",
        ),
      );
    }
    finished.resolve();
  });
  return statusTexts;
}

for (const [name, scenario] of Object.entries(SCENARIOS)) {
  test(`statuses() reports the expected status each minute for half an hour: ${name}`, async () => {
    const statusTexts = await runScenario(scenario, 30);
    for (const [index, text] of statusTexts.entries()) {
      const minute = index + 1;
      if (minute >= (scenario.fromMinute ?? 1)) {
        assert.match(
          text,
          scenario.expected,
          `minute ${minute}: expected ${scenario.expected}, got: ${text}`,
        );
      }
    }
  });
}

test("jobs that exceed an explicit stallAfterMs are stalled, even if they usually take that long", async () => {
  const statusTexts = await runScenario({
    ...LONG_JOBS,
    expected: HEALTHY,
    options: { concurrency: 2, stallAfterMs: 60 * SECOND },
  }, 3);
  assert.match(statusTexts[2]!, /^workers stalled/);
});

test("a drained queue whose attempts mostly failed is idle and failing, has its rates, and makes diagnose() warn", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ deadLetter: false });
    await bq.publishMany(Array.from({ length: 10 }, (_, n) => ({ message: URN, data: { n } })));
    await start(bq.handle(URN, ({ n }) => n === 0 || fail()), clock);
    // Advance to the next full minute.
    await clock.advance(60 * SECOND - clock.now() % (60 * SECOND));
    const { status: { state, condition }, perMinute } = (await statuses(bq))[0]!;
    const level = (await diagnose(bq)).find(({ check }) => check === "failing")?.level;
    assert.deepEqual({ state, condition, perMinute, level }, {
      state: "idle",
      condition: "failing",
      // Nine messages fail three attempts each.
      perMinute: { handled: 1, failed: 27 },
      level: "warning",
    });
  }));

test("diagnose() warns about an unknown URN that has been released for an hour, but not after five minutes", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...RELEASES_UNKNOWN_URN.options, pollTimeoutMs: 20 * SECOND });
    await bq.publish(NEW_URN, {});
    await start(bq.handle(URN, () => {}), clock);
    const warningsAfter = async (minutes: number): Promise<string> => {
      await clock.advance(minutes * 60 * SECOND);
      const warnings = (await diagnose(bq)).filter(({ level }) => level !== "ok");
      return warnings.map(({ message }) => message).join();
    };
    assert.equal(await warningsAfter(5), "");
    assert.match(await warningsAfter(55), /^no handler.*orders:new/);
  }));

test("without a companion, diagnose() reports an empty queue as ok, and other queues as unchecked", async () => {
  const bq = new BabelQueue(memory(), { onEvent() {} });
  await bq.publish(URN, {}, { queue: "ready" });
  await bq.publish(URN, {}, { queue: "delayed", delayMs: HOUR });
  const found = await diagnose(bq, { queues: ["empty", "ready", "delayed"] });
  await bq.close();
  const [empty, ready, delayed] = found.filter(({ queue }) => queue);
  assert.equal(empty!.level, "ok");
  assert.equal(ready!.unchecked, true);
  assert.equal(delayed!.unchecked, true);
  assert.match(
    delayed!.message,
    /^Cannot check .*hung or failing.* 1 message is waiting for a retry/,
  );
});

test("a queue that is paused for 14 minutes is not reported as falling behind", async () => {
  // Waiting messages count as a backlog once the first is 15 minutes old.
  const statusTexts = await runScenario(SCENARIOS["an operator has paused the queue"]!, 14);
  assert.doesNotMatch(statusTexts.join(), /falling behind/);
});
