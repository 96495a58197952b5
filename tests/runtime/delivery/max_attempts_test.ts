/**
 * Tests `ctx.maxAttempts` (`runtime/api/context.ts`). It is the limit that applies to the message:
 * the handler's own `maxAttempts` if it has one, and otherwise the client's.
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
  for (const handlerLimit of [undefined, 4]) {
    test(`ctx.maxAttempts of a ${kind} is the ${handlerLimit ? "handler" : "client"}'s limit, in the handler, middleware and onFinalFailure`, () =>
      withClient({ maxAttempts: 2, companion: true }, async ({ bq, clock }) => {
        const lastAttempt: Record<string, string> = {};
        const recordAttempt = (caller: string, ctx: HandlerContext) => {
          lastAttempt[caller] = `${ctx.attempt} of ${ctx.maxAttempts}`;
        };
        const fail = (_: unknown, ctx: HandlerContext) => {
          recordAttempt("handler", ctx);
          return Promise.reject(new Error(lastAttempt.handler));
        };
        const options = {
          ...(handlerLimit && { maxAttempts: handlerLimit }),
          onFinalFailure: (_: unknown, ctx: HandlerContext) => recordAttempt("hook", ctx),
        };
        bq.use((ctx, next) => next().finally(() => recordAttempt("middleware", ctx)));
        if (kind === "batch") bq.handleBatch(URN, ([item]) => fail(item, item!.ctx), options);
        else if (kind === "job") new Jobs(bq).handle(URN, fail, options);
        else bq.handle(URN, fail, options);
        await bq.publish(URN, {});
        void bq.run();
        await clock.advance(10_000);
        const expected = handlerLimit ? "4 of 4" : "2 of 2";
        assert.deepEqual(lastAttempt, { handler: expected, middleware: expected, hook: expected });
      }));
  }
}

test("a middleware can overwrite ctx.maxAttempts, and the handler sees the new value", () =>
  withClient({}, async ({ bq }) => {
    const seen: unknown[] = [];
    bq.use((ctx, next) => {
      Object.assign(ctx, { maxAttempts: 7 });
      return next();
    });
    bq.handle(URN, (_, ctx) => seen.push(ctx.maxAttempts));
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [7]);
  }));
