/**
 * Tests the adapter for Redis clients (`features/idempotency/redis_client.ts`).
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { createCommandSender } from "../../../features/idempotency/redis_client.ts";
import { test } from "../../fixtures/harness.ts";

test("a rejection from ioredis does not show the command's arguments", async () => {
  const call = (name: string, ...args: string[]): Promise<never> =>
    Promise.reject(Object.assign(new Error("OOM"), { command: { name, args } }));
  const send = createCommandSender({ call, callBuffer: call });
  await assert.rejects(send(["SET", "ada@example.com", "1"], "ada@example.com"), {
    message: "OOM",
    command: { name: "SET", args: [] },
  });
});
