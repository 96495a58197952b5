/**
 * Tests the limits on a new message's names, key and headers (`runtime/publish/input_limits.ts`),
 * and on a dead letter's error (`runtime/delivery/decide.ts`).
 *
 * @module
 * @level unit
 */

import type { BabelQueue } from "@bq/core";
import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { queuedBodies, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const x = (length: number): string => "x".repeat(length);

/** Each `send` publishes a message in which the limited parts have `length` characters in all. */
const LIMITS: readonly {
  what: string;
  limit: number;
  send: (bq: BabelQueue, length: number) => Promise<unknown>;
}[] = [
  { what: "a URN", limit: 4_096, send: (bq, length) => bq.publish(URN.padEnd(length, "x"), {}) },
  {
    what: "a queue name",
    limit: 4_096,
    send: (bq, length) => bq.publish(URN, {}, { queue: x(length) }),
  },
  {
    what: "a raw message's queue name",
    limit: 4_096,
    send: (bq, length) => bq.publishRaw(x(length), bytes("1")),
  },
  {
    what: "a trace id",
    limit: 4_096,
    send: (bq, length) => bq.publish(URN, {}, { traceId: x(length) }),
  },
  {
    what: "a trace id from a plugin",
    limit: 4_096,
    send: (bq, length) =>
      bq.use({ name: "trace", publish: (_, next) => next({ traceId: x(length) }) }).publish(
        URN,
        {},
      ),
  },
  {
    what: "a key and a header",
    limit: 1_048_576,
    send: (bq, length) =>
      bq.publishMany([{ message: URN, data: {}, key: x(length - 5), headers: { note: "x" } }]),
  },
  {
    what: "a raw message's header",
    limit: 1_048_576,
    send: (bq, length) => bq.publishRaw("shop", bytes("1"), { headers: { note: x(length - 4) } }),
  },
];

for (const { what, limit, send } of LIMITS) {
  test(`${what} may have ${limit} characters, and one more is refused`, () =>
    withClient({}, async ({ bq }) => {
      await send(bq, limit);
      await assert.rejects(send(bq, limit + 1), {
        code: "invalid_option",
        message: new RegExp(`^.{0,100} ${limit + 1} characters, and the limit is ${limit}`),
      });
    }));
}

for (
  const { length, stored } of [{ length: 65_536, stored: 65_536 }, { length: 1e6, stored: 65_536 }]
) {
  test(`a dead letter stores ${stored} characters of an error that has ${length}`, () =>
    withClient({ maxAttempts: 1 }, async ({ bq, transport }) => {
      await bq.handle(URN, () => Promise.reject(new Error(x(length)))).publish(URN, {});
      await bq.consume({ waitMs: 0 });
      const [letter] = await queuedBodies(transport, "shop.dlq");
      const { error } = JSON.parse(letter!).dead_letter;
      assert.equal(error.length, stored);
      assert.equal(error.endsWith("…"), length > stored);
    }));
}
