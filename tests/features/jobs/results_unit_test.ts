/**
 * Tests which results and progress values a job stores (`features/jobs/record_format.ts` and
 * `record_json.ts`), and what the caller gets if a value cannot be stored.
 *
 * @module
 * @level unit
 * @portable short
 */

import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { test } from "../../fixtures/harness.ts";
import { JOB, withJobs } from "./fixture.ts";

/** A number prints the same digits as this id, but has another value. */
const LONG_ID = 1_234_567_890_123_456_800n;
const NO_RESULT = { code: "invalid_data", message: /the job is done, but has no result/ };

class Money {
  readonly #cents = 5;
  get cents(): number {
    return this.#cents;
  }
}

const circular: Record<string, unknown> = {};
circular.self = circular;

test("a bigint beyond 2^53 stays a bigint, and a smaller one becomes a number", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(JOB, (_, ctx) => {
      void ctx.progress({ id: -LONG_ID });
      return { id: LONG_ID, rows: 12n, wei: 2 ** 60, text: `${LONG_ID}E0` };
    });
    const id = await jobs.publish(JOB, {});
    await run();
    assert.deepEqual(await jobs.result(id), {
      id: LONG_ID,
      rows: 12,
      wei: 2 ** 60,
      text: `${LONG_ID}E0`,
    });
    assert.deepEqual((await jobs.status(id))?.progress, { id: -LONG_ID });
  }));

test("a BigInt.prototype.toJSON that returns a number does not round a result", () =>
  withJobs({}, async ({ jobs, run }) => {
    const prototype = BigInt.prototype as { toJSON?: (this: bigint) => unknown };
    prototype.toJSON = function (): number {
      return Number(this);
    };
    try {
      jobs.handle(JOB, () => ({ id: LONG_ID + 1n, rows: 12n }));
      const id = await jobs.publish(JOB, {});
      await run();
      assert.deepEqual(await jobs.result(id), { id: LONG_ID + 1n, rows: 12 });
    } finally {
      delete prototype.toJSON;
    }
  }));

test("a list of undefined, as from Promise.all(), is stored as a list of null", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(JOB, () => [undefined, undefined]);
    const id = await jobs.publish(JOB, {});
    await run();
    assert.deepEqual(await jobs.result(id), [null, null]);
  }));

const UNSTORABLE = [
  { what: "a Response", value: new Response(null), reason: /Response/ },
  { what: "a Map", value: { totals: new Map() }, reason: /\/result\/totals.*Map/ },
  { what: "NaN", value: { mean: NaN }, reason: /\/result\/mean.*NaN/ },
  { what: "a function", value: () => {}, reason: /function/ },
  { what: "a cycle", value: circular, reason: /contains itself/ },
  { what: "a Buffer", value: { file: { pdf: Buffer.from("a") } }, reason: /\/result\/file\/pdf/ },
  { what: "an error", value: [new Error("no")], reason: /\/result\/0/ },
  { what: "an object with only private fields", value: [new Money()], reason: /\/result\/0/ },
];

for (const { what, value, reason } of UNSTORABLE) {
  test(`a job that returns ${what} is done after one run, and result() rejects`, () =>
    withJobs({}, async ({ jobs, run }) => {
      jobs.handle(JOB, () => value);
      const id = await jobs.publish(JOB, {});
      await run(60_000);
      const { state, attempt, result, error } = (await jobs.status(id))!;
      assert.deepEqual({ state, attempt, result }, {
        state: "done",
        attempt: 1,
        result: undefined,
      });
      assert.match(error!.message, reason);
      await assert.rejects(jobs.result(id), NO_RESULT);
    }));
}

test("results that cannot be stored cause one warning for their URN", () =>
  withJobs({}, async ({ jobs, run, seen }) => {
    jobs.handle(JOB, () => NaN);
    await jobs.publish(JOB, {});
    await jobs.publish(JOB, {});
    await run();
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["resultIgnored"]);
  }));

test("result() still rejects if a second attempt finishes the job without its handler", () =>
  withJobs({}, async ({ bq, jobs, run }) => {
    // The first attempt fails after the idempotency record is written, so the second is skipped.
    bq.use(async (ctx, next) => {
      await next();
      if (ctx.attempt === 1) throw new Error("the audit log is down");
    });
    bq.use(idempotent(new InMemoryStore()));
    let runs = 0;
    jobs.handle(JOB, () => ({ runs: ++runs, mean: NaN }));
    const id = await jobs.publish(JOB, {});
    await run(60_000);
    assert.equal(runs, 1);
    await assert.rejects(jobs.result(id), NO_RESULT);
  }));

for (
  const { parts, limit } of [
    { parts: 64, limit: 1_048_576 },
    { parts: 128, limit: 524_288 },
    // An equal share of 64 MiB would be lower, but each part gets at least 64 KiB.
    { parts: 1_100, limit: 65_536 },
  ]
) {
  test(`each of ${parts} parts can store a result of ${limit} bytes, and no more`, () =>
    withJobs({}, async ({ jobs, run }) => {
      // The two quotes count too.
      jobs.handle(JOB, ({ extraBytes }) => "x".repeat(limit - 2 + Number(extraBytes)));
      const after = Array.from({ length: parts }, (_, index) => ({
        message: JOB,
        data: { extraBytes: index },
        queue: index < 2 ? "default" : "unserved",
      }));
      const id = await jobs.publish(JOB, {}, { after });
      await run(1_000);

      const [fitting, oversized] = await jobs.parts<string>(id);
      assert.equal(fitting!.result?.length, limit - 2);
      assert.match(oversized!.error!.message, new RegExp(`limit ${limit}`));
    }));
}
