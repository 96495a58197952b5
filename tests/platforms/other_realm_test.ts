/**
 * The library in a test environment that replaces globals.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { child, test } from "../fixtures/harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

test("an encrypted job on Redis ends where Uint8Array is that of another realm", async () => {
  const args = ["tests/platforms/programs/other_realm.ts", broker().url];
  const { stdout, stderr } = await child("node24", args, { timeoutMs: 90_000 });
  assert.equal(stdout, "sent to ada\n", stderr);
}, { ignore });
