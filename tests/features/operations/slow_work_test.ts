/**
 * The status of work that takes long, on the fake clock: jobs with progress, and messages that are deferred.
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
const OTHER = "urn:babel:mail:send";
const QUIET = { pollTimeoutMs: 20 * SECOND, handlerTimeoutMs: HOUR };

/** Runs three jobs of eight minutes, and returns the problems and the stalls of the first twelve minutes. */
async function longJobs(progressOf: (step: number) => unknown, options: BabelQueueOptions = {}) {
  const [problems, stalls] = [new Set<string>(), new Set<string>()];
  await withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...QUIET, concurrency: 2, ...options });
    const jobs = new Jobs(bq);
    bq.handle(OTHER, () => {});
    jobs.handle(URN, async (_, ctx) => {
      for (let step = 0; step < 48; step++) {
        void ctx.progress(progressOf(step));
        await clock.sleep(10 * SECOND, ctx.signal);
      }
    });
    await bq.publish(OTHER, {});
    for (let n = 0; n < 3; n++) await jobs.publish(URN, { n });
    await start(bq, clock);
    for (let minute = 0; minute < 12; minute++) {
      await clock.advance(MINUTE);
      const { status, further } = (await statuses(bq))[0]!;
      for (const { label, cure } of [status, ...further]) if (cure) problems.add(label);
      const { stalled } = bq.health().queues[0]!;
      if (stalled) stalls.add(stalled.reason);
    }
    await clock.advance(13 * MINUTE);
  });
  return { problems: [...problems], stalls: [...stalls] };
}

const BY_KEY = { concurrency: { max: 5, perKey: 1, key: () => "one" } };

for (const [name, options] of Object.entries({ slots: {}, key: BY_KEY })) {
  test(`jobs that report new progress are no problem while others wait for their ${name}`, async () => {
    assert.deepEqual(await longJobs((step) => ({ step }), options), { problems: [], stalls: [] });
  });
}

test("jobs that repeat their last progress are stalled", async () => {
  const { problems, stalls } = await longJobs((step) => ({ step: Math.min(step, 10) }));
  assert.ok(problems.includes("workers stalled"), `${problems}`);
  assert.deepEqual(stalls, ["handlersBusy"]);
});

test("the progress of a job does not hide a pause of its queue", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...QUIET, concurrency: 2 });
    const jobs = new Jobs(bq);
    bq.handle(OTHER, () => Promise.reject(new RateLimitError(HOUR)));
    jobs.handle(URN, async (_, ctx) => {
      for (let step = 0; step < 18; step++) {
        await ctx.progress(step), await clock.sleep(10 * SECOND);
      }
    });
    await jobs.publish(URN, {});
    await bq.publish(OTHER, {});
    await start(bq, clock);
    await clock.advance(2 * MINUTE);
    assert.equal(bq.health().queues[0]!.stalled?.reason, "retryAfter");
    await clock.advance(2 * MINUTE);
  }));

interface Deferrals {
  /** The handler of each worker. */
  readonly handlers: readonly ((minute: number, ctx: HandlerContext) => void)[];
  /** The minutes between two publishes. */
  readonly every?: number;
  readonly options?: BabelQueueOptions;
}

/** Returns the first and the last of 70 minutes in which the status is `only deferring`. */
async function deferring({ handlers, every = 5, options }: Deferrals) {
  const minutes: number[] = [];
  await withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    let minute = 0;
    for (const handler of handlers) {
      const worker = client({ ...QUIET, ...options }).bq.handle(OTHER, () => {});
      await start(worker.handle(URN, (_, ctx) => handler(minute, ctx)), clock);
    }
    for (; minute < 70; minute++) {
      if (minute % every === 0) {
        await bq.publishMany([URN, OTHER].map((message) => ({ message, data: {} })));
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

test("a URN that is only deferred is a problem after half an hour, until one is handled", async () => {
  const handler = (minute: number) => minute < 50 ? defer() : undefined;
  assert.deepEqual(await deferring({ handlers: [handler, handler] }), { from: 30, to: 49 });
});

const HEALTHY: Record<string, Deferrals> = {
  "one message that waits for something": { handlers: [() => defer(), () => defer()], every: 100 },
  "messages that are put off until the morning": { handlers: [() => defer(8 * HOUR)] },
  "a worker that defers what another one handles": {
    handlers: [() => defer(), () => {}],
    every: 1,
  },
  "waits for a partner's 429": {
    handlers: [() => {
      throw new RateLimitError(50 * SECOND);
    }],
  },
  "waits for a rate limit": {
    handlers: [() => {}],
    every: 1,
    options: { rateLimit: { max: 1, perMs: 2 * HOUR, key: ({ urn }) => urn } },
  },
};

for (const [name, deferrals] of Object.entries(HEALTHY)) {
  test(`no endless deferral: ${name}`, async () => {
    assert.equal(await deferring(deferrals), "never");
  });
}

for (const perMs of [10 * SECOND, HOUR]) {
  test(`a backlog behind a limit of one message in ${perMs} ms is planned`, () =>
    withFixture(BROKERS.redis, async ({ clock, client }) => {
      const { bq } = client({ ...QUIET, concurrency: 5, rateLimit: { max: 1, perMs } });
      await bq.publishMany(Array.from({ length: 200 }, () => ({ message: URN, data: {} })));
      await start(bq.handle(URN, () => {}), clock);
      for (let minute = 1; minute <= 20; minute++) {
        await clock.advance(MINUTE);
        const { status, further } = (await statuses(bq))[0]!;
        const cured = [status, ...further].filter(({ cure }) => cure);
        assert.ok(cured.every(({ planned, cure }) => planned && /rateLimit/.test(cure!)));
        if (minute === 20) assert.equal(cured.at(-1)?.state, "fallingBehind");
      }
    }));
}

test("a backlog beside a limit that is never reached is a problem", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ ...QUIET, ...BY_KEY, rateLimit: { max: 1_000, perMs: SECOND } });
    await bq.publishMany(Array.from({ length: 200 }, () => ({ message: URN, data: {} })));
    await start(bq.handle(URN, (_, { signal }) => clock.sleep(10 * SECOND, signal)), clock);
    await clock.advance(3 * MINUTE);
    const { state, planned } = (await statuses(bq))[0]!.status;
    assert.deepEqual({ state, planned }, { state: "fallingBehind", planned: undefined });
  }));
