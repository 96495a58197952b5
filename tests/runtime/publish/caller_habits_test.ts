/**
 * Callers as people write them: `Promise.all`, a reused object, bytes, a timestamp, a wrong clock.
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
import { Buffer } from "node:buffer";
import {
  advanceUntilSettled,
  type ClientFixture,
  NOW_MS,
  queuedBodies,
  URN,
  withClient,
} from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const codesOf = ({ seen }: ClientFixture) => seen.of("warning").map(({ code }) => code);

/** An outbox whose plugin takes `ms` for a message, and refuses one without. */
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
  const now = () => ({ rows: store.pendingCount(), ms: clock.now() - NOW_MS });
  return { outbox, now };
}

const TICKS = [
  ["waits for its neighbours", [{ ms: 10 }, {}, { ms: 30 }], { rows: 2, ms: 30 }],
  ["waits two seconds at most", [{}, { ms: 5_000 }], { rows: 0, ms: 2_000 }],
  ["does not wait for the publish around it", [{ nests: true }], { rows: 0, ms: 0 }],
] as const;

for (const [title, messages, atError] of TICKS) {
  test(`a failed outbox publish ${title}`, () =>
    withClient({}, async (fixture) => {
      const { outbox, now } = slowOutbox(fixture);
      const all = Promise.all(messages.map((data) => outbox.publish({}, URN, data)));
      assert.deepEqual(await advanceUntilSettled(all.catch(now), fixture.clock), atError);
    }));
}

test("an outbox writes no row after a timeout or an abort", () =>
  withClient({}, async (fixture) => {
    const { outbox, now } = slowOutbox(fixture);
    const stop = new AbortController();
    const refusals = [{ timeoutMs: 10 }, { signal: stop.signal }].map((options) =>
      assert.rejects(outbox.publish({}, URN, { ms: 500 }, options))
    );
    stop.abort();
    await fixture.clock.advance(1_000);
    await Promise.all(refusals);
    assert.equal(now().rows, 0);
  }));

const SLIPS = [
  ["a Buffer", { pdf: Buffer.from("a") }, {}, ["notPortable"]],
  ["a Buffer as the data", Buffer.from("a"), {}, ["notPortable"]],
  ["nested bytes", { url: new URL("a:b"), all: [new Uint8Array(1)] }, {}, ["notPortable"]],
  ["data that resembles bytes", { type: "Buffer", data: [1], stars: { 0: 1 } }, {}, []],
  ["a timestamp as the delay", {}, { delayMs: NOW_MS }, ["longDelay"]],
  ["a delay of a century", {}, { delayMs: 36_500 * 86_400_000 }, []],
  ["a distant date", {}, { at: new Date(2 * NOW_MS) }, []],
] as const;

for (const [title, data, options, codes] of SLIPS) {
  test(`two publishes with ${title} give the warnings [${codes}]`, () =>
    withClient({}, async (fixture) => {
      for (let count = 0; count < 2; count++) await fixture.bq.publish(URN, data, options);
      assert.deepEqual(codesOf(fixture), codes);
    }));
}

const HANDLER_SLIPS = [
  ["a timestamp in DeferError", new DeferError(NOW_MS + 500), ["longDelay"]],
  ["a timestamp in RetryAfterError", new RetryAfterError(NOW_MS + 500), ["longDelay"]],
  ["a deferral of 30 days", new DeferError(30 * 86_400_000), []],
] as const;

for (const [title, error, codes] of HANDLER_SLIPS) {
  test(`two messages with ${title} give the warnings [${codes}]`, () =>
    withClient({}, async (fixture) => {
      const { bq } = fixture;
      bq.handle(URN, () => Promise.reject(error));
      for (let count = 0; count < 2; count++) await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      assert.deepEqual({ codes: codesOf(fixture), delayed: (await bq.size()).delayed }, {
        codes,
        delayed: 2,
      });
    }));
}

test("the dead letter of a thrown object shows its status, and no other field", () =>
  withClient({ deadLetter: true, maxAttempts: 1 }, async ({ bq, transport }) => {
    await bq.handle(URN, () => Promise.reject({ status: 502, token: "secret" })).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const [letter] = await queuedBodies(transport, "shop.dlq");
    assert.equal(JSON.parse(letter!).dead_letter.error, '{"status":502}');
  }));

test("the first jobs and their parts have the data of their call", () =>
  withClient({ companion: true }, async ({ bq, clock }) => {
    const seen: string[] = [];
    const data = { tenant: { name: "" } };
    const jobs = new Jobs(bq).handle<typeof data>(URN, ({ tenant }) => seen.push(tenant.name));
    await Promise.all(["a", "b", "c"].map((name) => {
      data.tenant.name = name;
      return jobs.publish(URN, data, name === "b" ? { after: [{ message: URN, data }] } : {});
    }));
    void bq.run();
    await clock.advance(5_000);
    assert.deepEqual(seen.sort(), ["a", "b", "b", "c"]);
  }));

test("a handler's next run does not overwrite a correction that waits", () =>
  withClient({ companion: memoryCompanion() }, async ({ bq, clock }) => {
    const next = { messageId: "poll", cancelable: true, delayMs: 5_000 };
    const seen: unknown[] = [];
    bq.handle(URN, async (feed, ctx) => {
      seen.push(feed.address);
      await clock.sleep(3_000);
      if (seen.length < 3) await ctx.publish(URN, feed, next);
    });
    await bq.publish(URN, { address: "old" }, next);
    void bq.run();
    await clock.advance(7_000);
    await bq.publish(URN, { address: "new" }, next);
    await clock.advance(30_000);
    assert.deepEqual(seen, ["old", "new", "new"]);
  }));

test("a schedule from the future warns, and ticks after the advised cure", async () => {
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
    assert.deepEqual({ handled, codes: codesOf(restarted) }, { handled: 1, codes: [] });
  });
});

test("a publish hook that returns next without calling it is refused", () =>
  withClient({}, async ({ bq }) => {
    bq.use({ name: "slip", publish: (_, next) => next as never });
    await assert.rejects(bq.publish(URN, {}), /without calling it/);
  }));

test("a first job keeps raw JSON, and an inherited getter fails no publish", () =>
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

test("the single run of a batch's item has the same context, with a fresh envelope", () =>
  withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, clock }) => {
    const amounts = new Map<object, unknown>();
    bq.handleBatch<{ amount: number }>(URN, (items) => {
      for (const { ctx, data } of items) {
        amounts.set(ctx, ctx.envelope.data.amount);
        data.amount *= 100;
      }
      if (items.length > 1) throw new Error("a bad row");
    });
    for (const amount of [1, 2]) await bq.publish(URN, { amount });
    const { handled } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    assert.deepEqual({ handled, amounts: [...amounts.values()] }, { handled: 2, amounts: [1, 2] });
  }));
