/**
 * `ctx.maxAttempts` is the limit that ends a message.
 *
 * @module
 * @level unit
 */

import type { HandlerContext } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import assert from "node:assert/strict";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

for (const kind of ["message", "batch", "job"]) {
  for (const own of [undefined, 4]) {
    test(`a ${kind} knows the limit of its ${own ? "handler" : "client"}`, () =>
      withClient({ maxAttempts: 2, companion: true }, async ({ bq, clock }) => {
        const last: Record<string, string> = {};
        const note = (place: string, ctx: HandlerContext) =>
          last[place] = `${ctx.attempt} of ${ctx.maxAttempts}`;
        const fail = (_: unknown, ctx: HandlerContext) =>
          Promise.reject(new Error(note("handler", ctx)));
        const options = {
          ...(own && { maxAttempts: own }),
          onFinalFailure: (_: unknown, ctx: HandlerContext) => void note("hook", ctx),
        };
        bq.use((ctx, next) => next().finally(() => note("middleware", ctx)));
        if (kind === "batch") bq.handleBatch(URN, ([item]) => fail(item, item!.ctx), options);
        else if (kind === "job") new Jobs(bq).handle(URN, fail, options);
        else bq.handle(URN, fail, options);
        await bq.publish(URN, {});
        void bq.run();
        await clock.advance(10_000);
        const end = own ? "4 of 4" : "2 of 2";
        assert.deepEqual(last, { handler: end, middleware: end, hook: end });
      }));
  }
}

test("a middleware may keep its own maxAttempts on the context", () =>
  withClient({}, async ({ bq }) => {
    const seen: unknown[] = [];
    bq.use((ctx, next) => Object.assign(ctx, { maxAttempts: 7 }) && next());
    await bq.handle(URN, (_, ctx) => seen.push(ctx.maxAttempts)).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [7]);
  }));
