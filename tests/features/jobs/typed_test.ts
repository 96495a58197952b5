/**
 * Tests the types of a job's result and progress (`features/jobs/typed.ts`). Many of the assertions
 * are made by the type checker, so run `deno check` on this file as well.
 *
 * @module
 * @level short
 */

import { defineMessage } from "@bq/core";
import type { Job, JobHandleOptions, JobId, JobStatus } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import { JOB, withJobs } from "./fixture.ts";

const Message = defineMessage(JOB, z.object({ rows: z.string().transform(Number) }));
const Count: Job<typeof Message, { kind: "csv"; rows: number }, number> = Message;

test("a Job type sets the result and progress types of its handler and its id", () =>
  withJobs({}, async ({ jobs, run, client }) => {
    jobs.handle(Count, async ({ rows }, ctx) => {
      await ctx.progress((ctx.lastProgress ?? 0) + 1);
      return { kind: "csv", rows };
    });
    // @ts-expect-error The result is missing `rows`.
    client().jobs.handle(Count, () => ({ kind: "csv" }));
    client().jobs.handle(Count, ({ rows }, ctx) => {
      // @ts-expect-error The progress is a number.
      ctx.progress("half");
      return { kind: "csv", rows };
    });
    // @ts-expect-error A publish takes the input of the schema.
    await assert.rejects(jobs.publish(Count, { rows: 3 }));
    const id: JobId<typeof Count> = await jobs.publish(Count, { rows: "3" });
    await run(1_000);
    assert.equal((await jobs.result(id)).rows, 3);
    // @ts-expect-error The result has no such field.
    assert.equal((await jobs.result(id)).url, undefined);
    assert.equal((await jobs.status(id))?.progress?.toFixed(), "1");
    assert.equal((await Array.fromAsync(jobs.watch(id)))[0]?.result?.kind, "csv");
  }));

test("an untyped job works with an id of type any and type arguments", () =>
  withJobs({}, async ({ jobs, run }) => {
    jobs.handle(Message, ({ rows }) => rows);
    // `JSON.parse` gives the id the type `any`.
    const id = JSON.parse(`"${await jobs.publish(Message, { rows: "3" })}"`);
    await run(1_000);
    const inferred: number = await jobs.result(id);
    assert.equal(inferred, 3);

    // Generic wrappers can pass their own type argument on.
    const result = <T>(): Promise<T> => jobs.result<T>(id);
    const status = <T>(): Promise<JobStatus<T> | undefined> => jobs.status<T>(id);
    const watch = <T>(): AsyncIterable<JobStatus<T>> => jobs.watch<T>(id);
    assert.equal(await result(), 3);
    assert.deepEqual(await Array.fromAsync(watch()), [await status()]);
    assert.equal((await jobs.result<number>(id)).toFixed(), "3");
  }));

test("after() gets the schema's output and the job's progress type", () =>
  withJobs({}, async ({ jobs, run, client }) => {
    const row = { message: "urn:babel:users:row", data: {} };
    const options: JobHandleOptions<{ rows: number }, number> = { allowFailedParts: true };
    jobs.handle(row.message, () => {});
    jobs.handle(Count, async (_, ctx) => ({ kind: "csv", rows: (await ctx.parts()).length }), {
      ...options,
      async after({ rows }, ctx) {
        await ctx.progress((ctx.lastProgress ?? 0) + rows);
        return Array(rows satisfies number).fill(row);
      },
    });
    client().jobs.handle(Count, ({ rows }) => ({ kind: "csv", rows }), {
      after(_, ctx) {
        // @ts-expect-error The progress is a number.
        ctx.progress("half");
        return [];
      },
    });
    // @ts-expect-error The schema has no such field.
    client().jobs.handle(Message, () => {}, { after: ({ columns }) => Array(columns).fill(row) });
    // @ts-expect-error `after` must return a list.
    client().jobs.handle(Message, () => {}, { after() {} });
    const id = await jobs.publish(Count, { rows: "3" });
    await run(5_000);
    assert.equal((await jobs.result(id)).rows, 3);
  }));
