/**
 * Tests how the client (`runtime/`), `Outbox` and `Jobs` cope with common habits and mistakes of
 * callers: concurrent publishes in `Promise.all`, a reused data object, bytes in the data, a
 * timestamp used as a delay, and a wrong clock.
 *
 * @module
 * @level unit
 */

import { DeferError, RetryAfterError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import { drain } from "@bq/core/testing";
import assert from "node:assert/strict";
import {
  advanceUntilSettled,
  type ClientFixture,
  NOW_MS,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const warningCodes = ({ seen }: ClientFixture) => seen.of("warning").map(({ code }) => code);
const describeWarnings = (codes: string[]) =>
  codes.length > 0 ? `one ${codes} warning` : "no warning";

/**
 * Creates an outbox with a plugin that delays each publish by `data.ms`, and rejects it if `ms` is
 * missing. With `data.nests`, the plugin first awaits a nested publish, which fails.
 */
function slowOutbox({ bq, clock }: ClientFixture) {
  const store = new InMemoryOutboxStore();
  const outbox = new Outbox(bq, store);
  bq.use({
    name: "slow",
    async publish({ data }, next) {
      if (data.nests) await outbox.publish(null, URN, {}).catch(() => {});
      if (data.ms === undefined) throw new Error("invalid");
      await clock.sleep(Number(data.ms));
      return await next();
    },
  });
  const snapshot = () => ({ rows: store.pendingCount(), ms: clock.now() - NOW_MS });
  return { outbox, snapshot };
}

// `atError` has the stored rows and the elapsed time at the moment when the caller gets the error.
const OUTBOX_FAILURES = [
  {
    title: "rejects only after concurrent publishes have written their rows",
    messages: [{ ms: 10 }, {}, { ms: 30 }],
    atError: { rows: 2, ms: 30 },
  },
  {
    title: "waits at most 2 s for a concurrent publish",
    messages: [{}, { ms: 5_000 }],
    atError: { rows: 0, ms: 2_000 },
  },
  {
    title: "does not wait for the publish that it is nested in",
    messages: [{ nests: true }],
    atError: { rows: 0, ms: 0 },
  },
];

for (const { title, messages, atError } of OUTBOX_FAILURES) {
  test(`a failed outbox publish ${title}`, () =>
    withClient({}, async (fixture) => {
      const { outbox, snapshot } = slowOutbox(fixture);
      const all = Promise.all(messages.map((data) => outbox.publish({}, URN, data)));
      assert.deepEqual(await advanceUntilSettled(all.catch(snapshot), fixture.clock), atError);
    }));
}

test("an outbox writes no row after a timeout or an abort", () =>
  withClient({}, async (fixture) => {
    const { outbox, snapshot } = slowOutbox(fixture);
    const stop = new AbortController();
    const rejections = [{ timeoutMs: 10 }, { signal: stop.signal }].map((options) =>
      assert.rejects(outbox.publish({}, URN, { ms: 500 }, options))
    );
    stop.abort();
    await fixture.clock.advance(1_000);
    await Promise.all(rejections);
    assert.equal(snapshot().rows, 0);
  }));

const PUBLISH_WARNINGS = [
  {
    what: "data that only resembles bytes",
    data: { type: "Buffer", data: [1], stars: { 0: 1 } },
    codes: [],
  },
  // A delay is taken for a timestamp only if it is within two years of the current Unix time.
  { what: "a delay of a century", options: { delayMs: 36_500 * 86_400_000 }, codes: [] },
  { what: "a distant date", options: { at: new Date(2 * NOW_MS) }, codes: [] },
];

for (const { what, data = {}, options = {}, codes } of PUBLISH_WARNINGS) {
  test(`two publishes with ${what} emit ${describeWarnings(codes)}`, () =>
    withClient({}, async (fixture) => {
      for (let count = 0; count < 2; count++) await fixture.bq.publish(URN, data, options);
      assert.deepEqual(warningCodes(fixture), codes);
    }));
}

test("publish() and publishRaw() refuse a timestamp as delayMs, and send nothing", () =>
  withClient({}, async ({ bq }) => {
    const refusal = { code: "invalid_option", message: /for a timestamp, write `at:/ };
    await assert.rejects(bq.publish(URN, {}, { delayMs: NOW_MS }), refusal);
    await assert.rejects(bq.publishRaw("shop", new Uint8Array(1), { delayMs: NOW_MS }), refusal);
    assert.equal((await bq.size()).delayed, 0);
  }));

for (const DelayError of [DeferError, RetryAfterError]) {
  test(`${DelayError.name} refuses a timestamp, but accepts a century`, () => {
    assert.throws(() => new DelayError(Date.now() + 500), {
      code: "invalid_option",
      message: /that is a timestamp/,
    });
    const centuryMs = 36_500 * 86_400_000;
    assert.equal(new DelayError(centuryMs).delayMs, centuryMs);
  });
}

test("the dead letter of a thrown object shows its status, and no other field", () =>
  withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, transport }) => {
    bq.handle(URN, () => Promise.reject({ status: 502, token: "secret" }));
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const [letter] = await queuedBodies(transport, "shop.dlq");
    assert.equal(JSON.parse(letter!).dead_letter.error, '{"status":502}');
  }));

test("a client's first jobs and their parts keep their data if the caller reuses the object", () =>
  withClient({ companion: true }, async ({ bq, clock }) => {
    const handled: string[] = [];
    const data = { tenant: { name: "" } };
    const jobs = new Jobs(bq).handle<typeof data>(URN, ({ tenant }) => handled.push(tenant.name));
    await Promise.all(["a", "b", "c"].map((name) => {
      data.tenant.name = name;
      return jobs.publish(URN, data, name === "b" ? { after: [{ message: URN, data }] } : {});
    }));
    void bq.run();
    await clock.advance(5_000);
    // Tenant "b" has a job and a part.
    assert.deepEqual(handled.sort(), ["a", "b", "b", "c"]);
  }));

test("a handler that reschedules its message does not overwrite a replacement published during its run", () =>
  withClient({ companion: memoryCompanion() }, async ({ bq, clock }) => {
    const nextPoll = { messageId: "poll", cancelable: true, delayMs: 5_000 };
    const handled: unknown[] = [];
    bq.handle(URN, async (feed, ctx) => {
      handled.push(feed.address);
      await clock.sleep(3_000);
      if (handled.length < 3) await ctx.publish(URN, feed, nextPoll);
    });
    await bq.publish(URN, { address: "old" }, nextPoll);
    void bq.run();
    // The first run lasts from 5 s to 8 s, so the new address is published during that run.
    await clock.advance(7_000);
    await bq.publish(URN, { address: "new" }, nextPoll);
    await clock.advance(30_000);
    assert.deepEqual(handled, ["old", "new", "new"]);
  }));

test("schedule() warns of a schedule stored by a clock that was ahead, and unschedule() fixes it", async () => {
  const companion = memoryCompanion();
  const declare = ({ bq }: ClientFixture) => bq.schedule("sweep", { everyMs: 1_000 }, URN, {});
  await withClient({ companion }, async (ahead) => {
    await ahead.clock.advance(3_600_000);
    await declare(ahead);
  });
  await withClient({ companion }, async (corrected) => {
    await declare(corrected);
    assert.match(corrected.seen.of("warning")[0]!.message, /'sweep'.*unschedule/);
    await corrected.bq.unschedule("sweep");
  });
  await withClient({ companion }, async (restarted) => {
    await declare(restarted);
    await restarted.clock.advance(1_000);
    const { handled } = await drain(restarted.bq.handle(URN, () => {}));
    assert.equal(handled, 1);
    assert.deepEqual(warningCodes(restarted), []);
  });
});

test("publish() rejects if a plugin returns next without calling it", () =>
  withClient({}, async ({ bq }) => {
    bq.use({ name: "slip", publish: (_, next) => next as never });
    await assert.rejects(bq.publish(URN, {}), /without calling it/);
  }));

test("a client's first job preserves JSON.rawJSON(), and ignores an inherited getter that throws", () =>
  withClient({ companion: true }, async ({ bq, transport }) => {
    const price = (JSON as unknown as { rawJSON(text: string): object }).rawJSON("1.10");
    const model = Object.create({
      get lazy() {
        throw new Error("not loaded");
      },
    });
    await new Jobs(bq).publish(URN, { price, model: Object.assign(model, { id: 7 }) });
    assert.match((await queuedBodies(transport, "shop"))[0]!, /{"price":1.10,"model":{"id":7}}/);
  }));

test("an item that is rerun alone after its batch failed has the same context, and unmodified data", () =>
  withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, clock }) => {
    const amountByContext = new Map<object, unknown>();
    bq.handleBatch<{ amount: number }>(URN, (items) => {
      for (const { ctx, data } of items) {
        amountByContext.set(ctx, ctx.envelope.data.amount);
        data.amount *= 100;
      }
      if (items.length > 1) throw new Error("a bad row");
    });
    for (const amount of [1, 2]) await bq.publish(URN, { amount });
    const { handled } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.equal(handled, 2);
    // New contexts would add entries to the map, and reused data would give 100 and 200.
    assert.deepEqual([...amountByContext.values()], [1, 2]);
  }));
