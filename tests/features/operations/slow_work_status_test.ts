/**
 * Tests how `statuses()` (`features/operations/status/`) and `health()` report slow work: long
 * jobs, deferred messages and rate limits. All tests use the fake clock.
 *
 * A _problem_ is a status that has a `cure`. It is _planned_ if it is intentional, such as a
 * backlog that a rate limit causes.
 *
 * @module
 * @level short
 */

import { type BabelQueueOptions, DeferError, type HandlerContext, RateLimitError } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { statuses } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, SECOND, start, URN, withFixture } from "../companion/fixture.ts";

const MINUTE = 60 * SECOND;
const OTHER_URN = "urn:babel:mail:send";
const LONG_TIMEOUTS = { pollTimeoutMs: 20 * SECOND, handlerTimeoutMs: HOUR };

/** Runs three 8-minute jobs, and returns the problems and stalls seen in the first 12 minutes. */
async function observeLongJobs(
  progressOf: (step: number) => unknown,
  options: BabelQueueOptions = {},
) {
  const problems = new Set<string>();
  const stalls = new Set<string>();
  await withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...LONG_TIMEOUTS, concurrency: 2, ...options });
    const jobs = new Jobs(bq);
    bq.handle(OTHER_URN, () => {});
    jobs.handle(URN, async (_, ctx) => {
      for (let step = 0; step < 48; step++) {
        void ctx.progress(progressOf(step));
        await clock.sleep(10 * SECOND, ctx.signal);
      }
    });
    await bq.publish(OTHER_URN, {});
    for (let n = 0; n < 3; n++) await jobs.publish(URN, { n });
    await start(bq, clock);
    for (let minute = 0; minute < 12; minute++) {
      await clock.advance(MINUTE);
      const { status, further } = (await statuses(bq))[0]!;
      for (const { label, cure } of [status, ...further]) if (cure) problems.add(label);
      const { stalled } = bq.health().queues[0]!;
      if (stalled) stalls.add(stalled.reason);
    }
    // Let the jobs finish, which takes 24 minutes if they run one at a time.
    await clock.advance(13 * MINUTE);
  });
  return { problems: [...problems], stalls: [...stalls] };
}

const ONE_AT_A_TIME_BY_KEY = { concurrency: { max: 5, perKey: 1, key: () => "one" } };

for (const [name, options] of Object.entries({ slots: {}, key: ONE_AT_A_TIME_BY_KEY })) {
  test(`jobs that report new progress cause no problem or stall while other jobs wait for their ${name}`, async () => {
    assert.deepEqual(await observeLongJobs((step) => ({ step }), options), {
      problems: [],
      stalls: [],
    });
  });
}

test("jobs that keep reporting the same progress are reported as stalled", async () => {
  const { problems, stalls } = await observeLongJobs((step) => ({ step: Math.min(step, 10) }));
  assert.ok(problems.includes("workers stalled"), `the problems are [${problems}]`);
  assert.deepEqual(stalls, ["handlersBusy"]);
});

test("health() reports a RateLimitError's pause even while a job reports progress", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...LONG_TIMEOUTS, concurrency: 2 });
    const jobs = new Jobs(bq);
    bq.handle(OTHER_URN, () => Promise.reject(new RateLimitError(HOUR)));
    jobs.handle(URN, async (_, ctx) => {
      for (let step = 0; step < 18; step++) {
        await ctx.progress(step);
        await clock.sleep(10 * SECOND);
      }
    });
    await jobs.publish(URN, {});
    await bq.publish(OTHER_URN, {});
    await start(bq, clock);
    await clock.advance(2 * MINUTE);
    assert.equal(bq.health().queues[0]!.stalled?.reason, "retryAfter");

    // Let the 3-minute job finish.
    await clock.advance(2 * MINUTE);
  }));

interface DeferralScenario {
  /** The handler of each worker. */
  readonly handlers: readonly ((minute: number, ctx: HandlerContext) => void)[];
  readonly publishEveryMinutes?: number;
  readonly options?: BabelQueueOptions;
}

/** Runs for 70 minutes, and returns the first and last minute with the status `only deferring`. */
async function minutesOnlyDeferring(
  { handlers, publishEveryMinutes = 5, options }: DeferralScenario,
) {
  const minutes: number[] = [];
  await withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    let minute = 0;
    for (const handler of handlers) {
      const worker = client({ ...LONG_TIMEOUTS, ...options }).bq.handle(OTHER_URN, () => {});
      await start(worker.handle(URN, (_, ctx) => handler(minute, ctx)), clock);
    }
    for (; minute < 70; minute++) {
      if (minute % publishEveryMinutes === 0) {
        await bq.publishMany([URN, OTHER_URN].map((message) => ({ message, data: {} })));
      }
      await clock.advance(MINUTE);
      const { status, further } = (await statuses(bq, { queues: ["default"] }))[0]!;
      const found = [status, ...further].find(({ label }) => label === "only deferring");
      if (found === undefined) continue;
      assert.match(
        found.reason,
        /deferring messages with the URN 'urn:babel:orders:remind' for \d+ minutes/,
      );
      minutes.push(minute);
    }
  });
  return minutes.length === 0 ? "never" : { from: minutes[0], to: minutes.at(-1) };
}

function defer(ms: number = 50 * SECOND): never {
  throw new DeferError(ms);
}

test("a URN that is always deferred shows 'only deferring' after 30 minutes, until a message succeeds", async () => {
  const handler = (minute: number) => minute < 50 ? defer() : undefined;
  assert.deepEqual(await minutesOnlyDeferring({ handlers: [handler, handler] }), {
    from: 30,
    to: 49,
  });
});

const HEALTHY_SCENARIOS: Record<string, DeferralScenario> = {
  "a single message that is deferred repeatedly": {
    handlers: [() => defer(), () => defer()],
    publishEveryMinutes: 100,
  },
  "messages that are deferred for 8 hours": { handlers: [() => defer(8 * HOUR)] },
  "a worker that defers what another one handles": {
    handlers: [() => defer(), () => {}],
    publishEveryMinutes: 1,
  },
  "messages that wait after a RateLimitError": {
    handlers: [() => {
      throw new RateLimitError(50 * SECOND);
    }],
  },
  "messages that wait for a rate limit": {
    handlers: [() => {}],
    publishEveryMinutes: 1,
    options: { rateLimit: { max: 1, perMs: 2 * HOUR, key: ({ urn }) => urn } },
  },
};

for (const [name, scenario] of Object.entries(HEALTHY_SCENARIOS)) {
  test(`the status is never 'only deferring' for ${name}`, async () => {
    assert.equal(await minutesOnlyDeferring(scenario), "never");
  });
}

for (const perMs of [10 * SECOND, HOUR]) {
  test(`a backlog caused by a rate limit of one message per ${perMs} ms is reported as planned`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq } = client({ ...LONG_TIMEOUTS, concurrency: 5, rateLimit: { max: 1, perMs } });
      await bq.publishMany(Array.from({ length: 200 }, () => ({ message: URN, data: {} })));
      await start(bq.handle(URN, () => {}), clock);
      for (let minute = 1; minute <= 20; minute++) {
        await clock.advance(MINUTE);
        const { status, further } = (await statuses(bq))[0]!;
        const problems = [status, ...further].filter(({ cure }) => cure);
        assert.ok(
          problems.every(({ planned, cure }) => planned && /rateLimit/.test(cure!)),
          `minute ${minute}: ${JSON.stringify(problems)}`,
        );
        if (minute === 20) assert.equal(problems.at(-1)?.state, "fallingBehind");
      }
    }));
}

test("a backlog is not reported as planned if the rate limit is never reached", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({
      ...LONG_TIMEOUTS,
      ...ONE_AT_A_TIME_BY_KEY,
      rateLimit: { max: 1_000, perMs: SECOND },
    });
    await bq.publishMany(Array.from({ length: 200 }, () => ({ message: URN, data: {} })));
    await start(bq.handle(URN, (_, { signal }) => clock.sleep(10 * SECOND, signal)), clock);
    await clock.advance(3 * MINUTE);
    const { state, planned } = (await statuses(bq))[0]!.status;
    assert.deepEqual({ state, planned }, { state: "fallingBehind", planned: undefined });
  }));
