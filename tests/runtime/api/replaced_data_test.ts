/**
 * Tests the `dataReplaced` warning (`runtime/api/replaced_data.ts`).
 *
 * A value passed to `next` replaces the handler's data. Middleware may pass one by accident,
 * as in `.then(next)`, so the client warns about a plain function, but not about a plugin object.
 *
 * @module
 * @level unit
 */

import type { Middleware, Plugin } from "@bq/core";
import assert from "node:assert/strict";
import { withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

interface Case {
  readonly title: string;
  readonly plugin: Middleware | Plugin;
  /** The replacement data that the handler receives, or the order's id, 1, if there is none. */
  readonly data: unknown;
  readonly warnings: readonly string[];
}

const CASES: readonly Case[] = [
  {
    title: "middleware that passes a value with .then(next) replaces the data, and warns once",
    plugin: (_, next) => Promise.resolve(7).then(next),
    data: 7,
    warnings: ["dataReplaced"],
  },
  {
    title: "middleware that passes undefined with .then(next) replaces the data, and warns once",
    plugin: (_, next) => Promise.resolve().then(next),
    data: undefined,
    warnings: ["dataReplaced"],
  },
  {
    title: "middleware that calls next() keeps the data, and does not warn",
    plugin: (_, next) => next(),
    data: 1,
    warnings: [],
  },
  {
    title: "a plugin that passes a value to next() replaces the data, and does not warn",
    plugin: { name: "seven", handle: (_, next) => next(7) },
    data: 7,
    warnings: [],
  },
];

for (const { title, plugin, data, warnings } of CASES) {
  test(title, () =>
    withClient({}, async ({ bq, seen }) => {
      const got: unknown[] = [];
      bq.use(plugin).handle(URN, (order) => void got.push(order?.["id"] ?? order));
      await bq.publishMany([{ message: URN, data: { id: 1 } }, { message: URN, data: { id: 1 } }]);
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(got, [data, data]);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), warnings);
    }));
}
