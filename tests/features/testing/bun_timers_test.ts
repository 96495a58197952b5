/**
 * Tests `drain()` (`features/testing/drain.ts`) under the fake timers of `bun test`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { child, platformPath, test } from "../../fixtures/harness.ts";

const FILE = "./.out/bun_timers.test.ts";
const PROGRAM = `
import { expect, jest, test } from "bun:test";

jest.useFakeTimers();
const { BabelQueue, memory } = await import("../mod.ts");
const { drain } = await import("../features/testing/mod.ts");

test("drains", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.handleBatch("urn:babel:orders:created", () => {});
  await bq.publish("urn:babel:orders:created", {});
  expect((await drain(bq)).handled).toBe(1);
  await bq.close();
}, 30_000);
`;

test("drain() returns when Bun has faked the timers before the library loads", async () => {
  mkdirSync(".out", { recursive: true });
  writeFileSync(FILE, PROGRAM);
  const { code, stderr } = await child("bun", ["test", FILE]);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /1 pass/);
}, { ignore: platformPath("bun") === null });
