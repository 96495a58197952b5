/**
 * Tests the option `after` of `jobs.handle` (`features/jobs/splitting.ts`).
 *
 * A worker _splits_ a job when it stores the _parts_ that `after` has returned. The job is then a
 * _parent_, and its handler later _joins_ the parts' results.
 *
 * @module
 * @level unit
 * @portable long
 */

import { DeferError, defineMessage } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import assert from "node:assert/strict";
import { z } from "zod";
import { markFull } from "../../../transports/kit/rules.ts";
import { bytes, text } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import {
  bodiesOf,
  countMessages,
  DOCUMENT,
  handleDocuments,
  PAGE,
  pagesOf,
  work,
} from "./documents.ts";
import { type Fixture, HOUR, rejectAsStoreDown, withJobs } from "./fixture.ts";

test("a job waits for the parts that after() returns, and then joins them under the same id", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, seen } = fixture;
    const { runs } = handleDocuments(jobs);
    const id = await jobs.publish(DOCUMENT, { pages: 3 });
    await work(fixture, ["default"]);
    const { state, parts } = (await jobs.status(id))!;
    assert.equal(state, "waiting");
    assert.deepEqual(parts, { total: 3, ended: 0, failed: 0 });
    // The first message was acknowledged, and not deferred.
    assert.equal(seen.of("handled").length, 1);
    assert.equal(seen.of("deferred").length, 0);

    await work(fixture);
    assert.deepEqual(await jobs.result(id), [1, 2, 3]);
    assert.deepEqual(runs, { splits: 1, pages: 3, joins: 1 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a waiting parent holds no slot, so a worker with one slot runs its parts", () =>
  withJobs({ concurrency: 1 }, async ({ jobs, run }) => {
    handleDocuments(jobs, { after: () => [{ message: PAGE, data: { page: 1 } }] });
    const id = await jobs.publish(DOCUMENT, {});
    await run(5_000);
    assert.deepEqual((await jobs.status(id))?.result, [1]);
  }));

test("the handler runs in the same delivery if after() returns no parts", () =>
  withJobs({}, async (fixture) => {
    const { jobs, seen } = fixture;
    const { runs } = handleDocuments(jobs);
    const id = await jobs.publish(DOCUMENT, { pages: 0 });
    await work(fixture);
    assert.deepEqual((await jobs.status(id))?.result, []);
    assert.deepEqual(runs, { splits: 1, pages: 0, joins: 1 });
    assert.equal(seen.of("handled").length, 1);
  }));

test("after() is not called for a job that was published with parts", () =>
  withJobs({}, async (fixture) => {
    const { runs } = handleDocuments(fixture.jobs);
    const id = await fixture.jobs.publish(DOCUMENT, { pages: 5 }, { after: pagesOf(2) });
    await work(fixture);
    assert.deepEqual((await fixture.jobs.status(id))?.result, [1, 2]);
    assert.equal(runs.splits, 0);
  }));

test("after() is retried, and the handler then starts at attempt 1 without lastProgress", () =>
  withJobs({}, async (fixture) => {
    const { jobs } = fixture;
    const attemptsOfAfter: number[] = [];
    jobs.handle(PAGE, () => {});
    jobs.handle(DOCUMENT, (_, { attempt, lastProgress = "none" }) => ({ attempt, lastProgress }), {
      async after(_, ctx) {
        attemptsOfAfter.push(ctx.attempt);
        await ctx.progress(9);
        if (ctx.attempt === 1) throw new Error("the file is not there yet");
        return pagesOf(1);
      },
    });
    const id = await jobs.publish(DOCUMENT, {});
    await work(fixture);
    assert.deepEqual(attemptsOfAfter, [1, 2]);
    assert.deepEqual((await jobs.status(id))?.result, { attempt: 1, lastProgress: "none" });
  }));

test("after() has the handler's timeoutMs, and the parts that it returns too late never run", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs, {
      timeoutMs: 1_000,
      after: () => clock.sleep(2_000).then(() => pagesOf(2)),
    });
    const id = await jobs.publish(DOCUMENT, {});
    await work(fixture);
    const { state, error, parts } = (await jobs.status(id))!;
    assert.deepEqual({ state, error: error?.name, parts }, {
      state: "failed",
      error: "HandlerTimeoutError",
      parts: undefined,
    });
    assert.deepEqual(runs, { splits: 1, pages: 0, joins: 0 });
  }));

test("middleware sees a split as a DeferError, and cannot complete the job by swallowing it", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const swallowed: unknown[] = [];
    bq.use(idempotent(new InMemoryStore()));
    bq.use((_, next) => next().catch((error) => void swallowed.push(error)));
    const { runs } = handleDocuments(jobs);
    const id = await jobs.publish(DOCUMENT, { pages: 2 });
    await work(fixture, ["default"]);
    assert.equal((await jobs.status(id))?.state, "waiting");
    assert.deepEqual(swallowed.map((error) => error instanceof DeferError), [true]);

    // The idempotency plugin has not marked the message, so the handler runs.
    await work(fixture);
    assert.deepEqual((await jobs.status(id))?.result, [1, 2]);
    assert.deepEqual(runs, { splits: 1, pages: 2, joins: 1 });
  }));

test("a later message with the same key overtakes a job that waits for its parts", () =>
  withJobs({}, async (fixture) => {
    const { jobs } = fixture;
    handleDocuments(jobs);
    const first = await jobs.publish(DOCUMENT, { pages: 1 }, { key: "customer-7" });
    const second = await jobs.publish(DOCUMENT, { pages: 0 }, { key: "customer-7" });
    await work(fixture, ["default"]);
    assert.equal((await jobs.status(first))?.state, "waiting");
    assert.equal((await jobs.status(second))?.state, "done");
  }));

for (
  const { what, after } of [
    { what: "a worker creates", after: undefined },
    { what: "a publisher lists", after: pagesOf(2) },
  ]
) {
  test(`the parts that ${what} share their parent's trace`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs } = fixture;
      const traceIds: string[] = [];
      bq.use((ctx, next) => {
        traceIds.push(ctx.traceId);
        return next();
      });
      const { runs } = handleDocuments(jobs);
      await jobs.publish(DOCUMENT, { pages: 2 }, after && { after });
      await work(fixture);
      assert.deepEqual({ pages: runs.pages, joins: runs.joins }, { pages: 2, joins: 1 });
      assert.equal(new Set(traceIds).size, 1);
    }));
}

test("an encrypted field is never stored in clear, and is decrypted for after(), parts and handler", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, store, clock } = fixture;
    const iban = "DE89370400440532013000";
    const schema = z.object({ iban: z.string().meta({ "x-gdpr-sensitive": true }) });
    const Payroll = defineMessage(DOCUMENT, schema);
    const Payment = defineMessage(PAGE, schema);
    bq.use(gdpr({ schemas: [Payroll, Payment], cipher: new AesGcmCipher(new Uint8Array(32)) }));
    const written: string[] = [];
    const swap = store.swap.bind(store);
    store.swap = (swaps, ...rest) => {
      written.push(...swaps.flatMap(({ timers }) => timers.map(({ data }) => text(data))));
      return swap(swaps, ...rest);
    };
    const received: string[] = [];
    jobs.handle(Payment, (data) => void received.push(data.iban));
    jobs.handle(Payroll, (data) => void received.push(data.iban), {
      after(data) {
        received.push(data.iban);
        return [{ message: Payment, data }];
      },
    });
    await jobs.publish(Payroll, { iban });
    const running = bq.run();
    // WebCrypto works in real time, so no amount of fake time is sure to be enough.
    await eventually(() => clock.advance(100).then(() => received.length === 3));
    await Promise.all([bq.stop(), running, clock.advance(100)]);
    assert.deepEqual(received, [iban, iban, iban]);
    // The field is in the part's timer, and in the parent's, which the part's end writes again.
    assert.equal(written.filter((data) => data.includes('"iban"')).length, 1 + 2);
    assert.deepEqual(written.filter((data) => data.includes(iban)), []);
  }));

test("a message with another SDK's field order keeps its fields and exact integers through a split", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const meta = `{"id": "foreign", "queue": "default", "lang": "python", "schema_version": 1, ` +
      `"created_at": ${clock.now()} }`;
    const body = `{"attempts": 0, "meta": ${meta}, "job": "${DOCUMENT}", "trace_id": "order-7", ` +
      `"data": {"size": 9007199254740993}, "extra": {"a": 1} }`;
    const received: unknown[] = [];
    jobs.handle(PAGE, () => {});
    jobs.handle(DOCUMENT, (data, { traceId }) => void received.push({ data, traceId }), {
      after: () => pagesOf(1),
    });
    await bq.publishRaw("default", bytes(body));
    await work(fixture, ["default"]);
    const [copy] = await bodiesOf(bq, "default");
    assert.deepEqual(JSON.parse(copy!).extra, { a: 1 });
    await work(fixture);
    assert.deepEqual(received, [{ data: { size: 9007199254740993n }, traceId: "order-7" }]);
  }));

test("a parent's message gains meta.bq_parts but no version, and the meta option does not pass it on", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    let parentMeta: Record<string, unknown> = {};
    jobs.handle(PAGE, () => {});
    jobs.handle(DOCUMENT, async (_, ctx) => {
      parentMeta = { ...ctx.envelope.meta };
      const meta = { tenant: "ada", bq_parts: String(parentMeta.bq_parts) };
      await ctx.publish(PAGE, {}, { queue: "audit", meta });
    }, { after: () => pagesOf(1) });
    await jobs.publish(DOCUMENT, {});
    await work(fixture);
    assert.equal(typeof parentMeta.bq_parts, "string");
    assert.equal(parentMeta.bq_version, undefined);
    const { tenant, bq_parts } = JSON.parse((await bodiesOf(bq, "audit"))[0]!).meta;
    assert.deepEqual({ tenant, bq_parts }, { tenant: "ada", bq_parts: undefined });
  }));

test("once a cancelable message has split, bq.cancel() misses it and jobs.cancel() reaches it", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs);
    for (const messageId of ["kept", "cancelled"]) {
      await bq.publish(DOCUMENT, { pages: 1 }, { messageId, cancelable: true, delayMs: 1_000 });
    }
    await work(fixture, ["default"]);
    assert.equal(await bq.cancel("kept"), false);
    assert.equal(await jobs.cancel("cancelled"), true);
    await work(fixture);
    assert.deepEqual((await jobs.status("kept"))?.result, [1]);
    assert.deepEqual(runs, { splits: 2, pages: 1, joins: 1 });
  }));

test("a cancelable publish of a split job's id does not replace the waiting parent", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    handleDocuments(jobs);
    const options = { messageId: "report", cancelable: true };
    await bq.publish(DOCUMENT, { pages: 1 }, { ...options, delayMs: 1_000 });
    await work(fixture, ["default"]);
    await bq.publish(DOCUMENT, { pages: 2 }, { ...options, delayMs: HOUR });
    await work(fixture);
    assert.deepEqual((await jobs.status("report"))?.result, [1]);
  }));

test("a schedule without overlap starts a job that splits", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs);
    const tick = new Date(clock.now() + 1_000);
    const rule = { nextRun: (from: Date) => from < tick ? tick : null };
    await bq.schedule("nightly", rule, DOCUMENT, { pages: 2 });
    await work(fixture);
    assert.deepEqual(runs, { splits: 1, pages: 2, joins: 1 });
  }));

/**
 * Passes each write of a document's parts to `intercept`, and returns the live list of their sizes.
 * No other write has more than two entries: a record and a timer.
 */
function interceptSplits(
  { store }: Fixture,
  intercept: (write: () => ReturnType<typeof store.swap>) => ReturnType<typeof store.swap>,
): number[] {
  const sizes: number[] = [];
  const swap = store.swap.bind(store);
  store.swap = (swaps, ...rest) => {
    const size = Math.max(...swaps.map(({ timers }) => timers.length));
    if (size <= 2) return swap(swaps, ...rest);
    sizes.push(size);
    return intercept(() => swap(swaps, ...rest));
  };
  return sizes;
}

test("one write stores the parent and all 1,000 parts, and may take a millisecond longer for each entry", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs);
    // The limit is 5 s plus 2,002 ms.
    const sizes = interceptSplits(fixture, (write) => clock.sleep(6_500).then(write));
    const id = await jobs.publish(DOCUMENT, { pages: 1_000 });
    await work(fixture, ["default"], 10_000);
    // Each job has a record and a timer.
    assert.deepEqual(sizes, [2 * (1 + 1_000)]);
    assert.equal((await jobs.status(id))?.parts?.total, 1_000);
    assert.equal(runs.splits, 1);
  }));

test("a split whose reply is lost counts as stored, and uses no attempt", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs);
    interceptSplits(fixture, (write) => write().then(rejectAsStoreDown));
    const id = await jobs.publish(DOCUMENT, { pages: 3 });
    await work(fixture, undefined, 30_000);
    assert.deepEqual((await jobs.status(id))?.result, [1, 2, 3]);
    assert.deepEqual(runs, { splits: 1, pages: 3, joins: 1 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a store that goes down during a split uses no attempt, and one list of parts runs afterwards", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const documents = handleDocuments(jobs);
    const sizes = interceptSplits(fixture, (write) => {
      if (sizes.length > 1) return write();
      fixture.fault = rejectAsStoreDown;
      void clock.sleep(60_000).then(() => fixture.fault = undefined);
      return rejectAsStoreDown();
    });
    const id = await jobs.publish(DOCUMENT, { pages: 3 });
    await work(fixture, undefined, 180_000);
    assert.deepEqual((await jobs.status(id))?.result, [1, 2, 3]);
    assert.equal(documents.runs.pages, 3);
    assert.equal(documents.finalFailures, 0);
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 0 });
  }));

test("a full store uses no attempt, and the job splits once there is room", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, clock } = fixture;
    const { runs } = handleDocuments(jobs);
    const fullUntilMs = clock.now() + 120_000;
    const sizes = interceptSplits(
      fixture,
      (write) => clock.now() < fullUntilMs ? Promise.reject(markFull(new Error("OOM"))) : write(),
    );
    const id = await jobs.publish(DOCUMENT, { pages: 3 });
    await work(fixture, undefined, 240_000);
    assert.ok(sizes.length > 3, `only ${sizes.length} writes were tried`);
    assert.deepEqual((await jobs.status(id))?.result, [1, 2, 3]);
    assert.equal(runs.pages, 3);
  }));

test("a store that answers reads but refuses three writes of the parts uses one attempt", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs } = fixture;
    const { runs } = handleDocuments(jobs);
    const sizes = interceptSplits(fixture, () => Promise.reject(new Error("packet too large")));
    const id = await jobs.publish(DOCUMENT, { pages: 3 });
    await work(fixture, undefined, 60_000);
    assert.equal(sizes.length, 3);
    assert.equal((await jobs.status(id))?.state, "failed");
    assert.deepEqual(runs, { splits: 1, pages: 0, joins: 0 });
    assert.deepEqual(await countMessages(bq), { queued: 0, dead: 1 });
  }));
