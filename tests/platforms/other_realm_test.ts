/**
 * Tests `@bq/core` and `@bq/redis` in an environment that replaces globals, as jsdom does.
 *
 * A _realm_ has its own built-in classes. If the global `Uint8Array` comes from another realm, a
 * `Buffer` is not an instance of it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentRedis, brokerOfFile, startRedis } from "../fixtures/brokers/mod.ts";
import { child, test } from "../fixtures/harness.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

test(
  "an encrypted job on Redis returns its result when the global Uint8Array is from another realm",
  async () => {
    const args = ["tests/platforms/programs/other_realm.ts", broker().url];
    const { stdout, stderr } = await child("node", args, { timeoutMs: 90_000 });
    assert.equal(stdout, "sent to ada\n", stderr);
  },
  { ignore },
);
