/**
 * The names that a companion of release 0.4.0 gives on each broker, and the bytes of a timer.
 * `stored_companion.json` is frozen: never generate it again. The stores are in `stored.ts`.
 *
 * @module
 * @level short
 */

import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { Names } from "../../../features/companion/store/names.ts";
import { decodeTimer } from "../../../features/companion/timers/timer.ts";
import { BROKERS } from "../../features/companion/fixture.ts";
import { test } from "../../fixtures/harness.ts";

const stored = JSON.parse(
  readFileSync(new URL("stored_companion.json", import.meta.url), "utf8"),
) as {
  names: Record<string, string[]>;
  timer: string;
};

test("a companion keeps its names for a queue, a pause of all, and a cancelable timer", () => {
  const transports = {
    ...BROKERS,
    "redis with a prefix": () => redis({ layout: "zset", prefix: "shop:" }),
  };
  for (const [broker, wanted] of Object.entries(stored.names)) {
    const names = new Names(transports[broker as keyof typeof transports]());
    assert.deepEqual([names.of("orders"), names.all, names.timerOf("id-1")], wanted);
  }
});

test("the frozen bytes of a timer open with every member", () => {
  assert.deepEqual(decodeTimer(new Uint8Array(Buffer.from(stored.timer, "base64"))), {
    queue: "orders",
    dueAtMs: Date.UTC(2016, 0, 1),
    message: {
      body: Uint8Array.of(0xff, 0, 10, 0x80),
      headers: { tenant: "Zoë" },
      key: Uint8Array.of(0xfe, 1),
      timer: { writeId: "w1", copyFor: "billing" },
    },
  });
});
