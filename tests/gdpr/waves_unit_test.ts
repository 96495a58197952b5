/**
 * Calls of the cipher that end together.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Waves } from "../../gdpr/waves.ts";
import { test } from "../fixtures/harness.ts";

test("a wave ends with its last call, in order, and a later call does not wait for it", async () => {
  const waves = new Waves();
  const slow = Promise.withResolvers<string>();
  const ended: string[] = [];
  const calls = [slow.promise, Promise.resolve("quick")];
  const joined = calls.map(async (call) => ended.push(await waves.join(call)));
  await calls[1];
  ended.push(await waves.join(Promise.resolve("later")));
  void waves.join(new Promise(() => {}));
  slow.resolve("slow");
  await Promise.all(joined);
  assert.deepEqual(ended, ["later", "slow", "quick"]);
});

test("a call of a wave fails alone", async () => {
  const waves = new Waves();
  const reason = new Error("another key");
  assert.deepEqual(
    await Promise.allSettled([waves.join(Promise.reject(reason)), waves.join(Promise.resolve(7))]),
    [{ status: "rejected", reason }, { status: "fulfilled", value: 7 }],
  );
});
