/**
 * Tests middleware and publish hooks that do not call `next()`, or do not await it
 * (`runtime/api/missing_next.ts`).
 *
 * A mistake must cause a failure or a warning, because it could otherwise lose messages silently. A
 * hook that deliberately skips `next()` or catches its error causes neither.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { Middleware, Plugin } from "@bq/core";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Deliberately skips the handler for the messages in these tests. */
const filter: Middleware = (ctx, next) => ctx.urn === URN ? undefined : next();

/** Waits long enough for a handler that throws immediately to have failed. 100 is a margin. */
async function linger(): Promise<void> {
  for (let tick = 0; tick < 100; tick++) await Promise.resolve();
}

interface MiddlewareCase {
  readonly what: string;
  readonly handle: Middleware;
  /** The error that each message fails with, if any. The handler's own error is "broken". */
  readonly failure?: RegExp;
}

const MIDDLEWARE_CASES: readonly MiddlewareCase[] = [
  {
    what: "returns a plugin",
    handle: () => ({ name: "made", handle: filter }),
    failure: /call it first/,
  },
  {
    what: "resolves to a middleware",
    handle: () => Promise.resolve(filter),
    failure: /call it first/,
  },
  { what: "returns next without calling it", handle: (_, next) => next, failure: /write next\(\)/ },
  { what: "does not await next()", handle: (_, next) => void next(), failure: /broken/ },
  {
    what: "calls next() but awaits something else",
    handle: (_, next) => {
      next();
      return linger();
    },
    failure: /broken/,
  },
  {
    what: "has no next parameter",
    handle: ({ urn, headers }) => ({ urn, ...headers }),
    failure: /has no 'next' parameter/,
  },
  { what: "filters messages", handle: filter },
  {
    what: "passes next to a filter in rest parameters",
    handle: (ctx, ...rest) => filter(ctx, ...rest),
  },
  { what: "has a default value for next", handle: (ctx, next = linger) => filter(ctx, next) },
  {
    what: "catches next()'s error without awaiting it",
    handle: (_, next) => {
      next().catch(() => {});
      return linger();
    },
  },
  {
    what: "passes next() to Promise.allSettled()",
    handle: (_, next) => Promise.allSettled([next()]),
  },
  {
    what: "resolves a promise with next() and catches its error",
    handle: (_, next) => new Promise((resolve) => resolve(next())).catch(() => {}),
  },
  {
    what: "awaits next() and catches its error",
    handle: (_, next) => (async () => await next())().catch(() => {}),
  },
];

for (const { what, handle, failure } of MIDDLEWARE_CASES) {
  const forms = [
    { form: "a middleware", plugin: handle },
    { form: "a plugin's handle hook", plugin: { name: "own", handle } },
  ];
  const result = `fails ${failure ? "every" : "no"} message`;
  for (const { form, plugin } of forms) {
    test(`${form} that ${what} ${result}`, async () => {
      await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, seen, clock }) => {
        bq.use(plugin).handle(URN, () => assert.fail("broken"));
        for (const n of [1, 2]) await bq.publish(URN, { n });
        const { failed } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
        assert.equal(failed, failure ? 2 : 0);
        for (const { error } of seen.of("failed")) assert.match(String(error), failure!);
        assert.deepEqual(seen.of("warning"), []);
      });
    });
  }
}

test("a publish hook without a next parameter fails every publish", () =>
  withClient({}, async ({ bq }) => {
    bq.use({ name: "audit", publish: () => Promise.resolve("") });
    for (const n of [1, 2]) {
      await assert.rejects(bq.publish(URN, { n }), {
        code: "invalid_option",
        message: /hook of 'audit' has no 'next' parameter/,
      });
    }
  }));

const PUBLISH_HOOKS: readonly { what: string; plugin: Plugin }[] = [
  {
    what: "without a next parameter is accepted if its plugin has active()",
    plugin: { name: "is a dry run", active: () => true, publish: () => Promise.resolve("") },
  },
  {
    what: "that declares next but skips it is accepted",
    plugin: { name: "filters", publish: (_message, _next) => Promise.resolve("") },
  },
];

for (const { what, plugin } of PUBLISH_HOOKS) {
  test(`a publish hook ${what}`, () =>
    withClient({}, async ({ bq, seen }) => {
      bq.use(plugin);
      for (const n of [1, 2]) assert.equal(await bq.publish(URN, { n }), "");
      assert.deepEqual(seen.of("warning"), []);
    }));
}

test("publish() rejects with an inner hook's error even if the outer hook does not await next()", () =>
  withClient({}, async ({ bq }) => {
    bq.use({
      name: "hasty",
      publish: (_, next) => {
        next();
        return linger().then(() => "");
      },
    });
    bq.use({ name: "refusing", publish: () => assert.fail("broken") });
    await assert.rejects(bq.publish(URN, {}), /broken/);
  }));
