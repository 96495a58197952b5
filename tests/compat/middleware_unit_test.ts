/**
 * Checks the warning about a value that a plain function passes to `next`.
 *
 * @module
 * @level unit
 */

import type { Middleware, Plugin } from "@bq/core";
import assert from "node:assert/strict";
import { withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

const CASES: readonly [title: string, Middleware | Plugin, data: unknown, warnings: string[]][] = [
  [".then(next) warns once", (_, next) => Promise.resolve(7).then(next), 7, ["dataReplaced"]],
  [
    ".then(next) without a result warns once",
    (_, next) => Promise.resolve().then(next),
    undefined,
    ["dataReplaced"],
  ],
  ["next() does not warn", (_, next) => next(), 1, []],
  ["a plug-in does not warn", { name: "seven", handle: (_, next) => next(7) }, 7, []],
];

for (const [title, plugin, data, warnings] of CASES) {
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
