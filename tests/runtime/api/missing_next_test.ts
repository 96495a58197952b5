/**
 * Tests hooks that do not call `next`, or do not wait for it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import type { Middleware, Plugin } from "@bq/core";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const filter: Middleware = (ctx, next) => ctx.urn === URN ? undefined : next();

/** Outlasts a handler that fails at once. */
async function linger(): Promise<void> {
  for (let tick = 0; tick < 100; tick++) await Promise.resolve();
}

const MIDDLEWARE: Record<string, [Middleware, RegExp | "warns" | "quiet"]> = {
  "makes a plugin": [() => ({ name: "made", handle: filter }), /call it first/],
  "makes a middleware": [() => Promise.resolve(filter), /call it first/],
  "returns next": [(_, next) => next, /write next\(\)/],
  "forgets to await": [(_, next) => void next(), /broken/],
  "awaits something else": [(_, next) => (next(), linger()), /broken/],
  "takes no next": [({ urn, headers }) => ({ urn, ...headers }), "warns"],
  "filters": [filter, "quiet"],
  "wraps a filter": [(ctx, ...rest) => filter(ctx, ...rest), "quiet"],
  "has a default for next": [(ctx, next = linger) => filter(ctx, next), "quiet"],
  "catches aside": [(_, next) => (next().catch(() => {}), linger()), "quiet"],
  "settles": [(_, next) => Promise.allSettled([next()]), "quiet"],
  "resolves with next": [(_, next) => new Promise((go) => go(next())).catch(() => {}), "quiet"],
  "awaits and forgives": [(_, next) => (async () => await next())().catch(() => {}), "quiet"],
};

for (const [habit, [handle, expected]] of Object.entries(MIDDLEWARE)) {
  test(`a middleware that ${habit}: ${expected}`, async () => {
    for (const plugin of [handle, { name: "own", handle }]) {
      await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, seen, clock }) => {
        bq.use(plugin).handle(URN, () => assert.fail("broken"));
        for (const n of [1, 2]) await bq.publish(URN, { n });
        const { failed } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
        assert.equal(failed, expected instanceof RegExp ? 2 : 0);
        for (const { error } of seen.of("failed")) assert.match(String(error), expected as RegExp);
        const codes = seen.of("warning").map(({ code }) => code);
        assert.deepEqual(codes, expected === "warns" ? ["handlerSkipped"] : []);
      });
    }
  });
}

const PUBLISHERS: [Plugin, string[]][] = [
  [{ name: "takes no next", publish: () => Promise.resolve("") }, ["publishSkipped"]],
  [{ name: "is a dry run", active: () => true, publish: () => Promise.resolve("") }, []],
  [{ name: "filters", publish: (_message, _next) => Promise.resolve("") }, []],
];

for (const [plugin, codes] of PUBLISHERS) {
  test(`a publish hook that ${plugin.name}: ${codes[0] ?? "quiet"}`, () =>
    withClient({}, async ({ bq, seen }) => {
      bq.use(plugin);
      for (const n of [1, 2]) assert.equal(await bq.publish(URN, { n }), "");
      assert.deepEqual(seen.of("warning").map(({ code }) => code), codes);
    }));
}

test("a publish fails with an error that its hook has not awaited", () =>
  withClient({}, async ({ bq }) => {
    bq.use({ name: "hasty", publish: (_, next) => (next(), linger().then(() => "")) });
    bq.use({ name: "refusing", publish: () => assert.fail("broken") });
    await assert.rejects(bq.publish(URN, {}), /broken/);
  }));
