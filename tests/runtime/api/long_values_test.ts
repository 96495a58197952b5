/**
 * Tests that the refusal of a long value quotes only its start (`internal/util/option_checks.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, defineMessage, memory } from "@bq/core";
import { planDrop } from "@bq/core/operations";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const CALLS: Record<string, (bq: BabelQueue, text: string) => unknown> = {
  "a messageId": (bq, messageId) => bq.publish(URN, {}, { messageId }),
  "an id to cancel": (bq, id) => bq.cancel(id),
  "a schedule's name": (bq, name) => bq.schedule(name, { everyMs: 60_000 }, URN, {}),
  "a name to unschedule": (bq, name) => bq.unschedule(name),
  "a queue with a line break": (bq, text) => bq.publish(URN, {}, { queue: `${text}\n` }),
  "an unknown option": (bq, name) => bq.publish(URN, {}, { [name]: 1 }),
  "an invalid header": (bq, name) => bq.publish(URN, {}, { headers: { [name]: {} as never } }),
  "a filter's duration": (bq, text) => planDrop(bq, "a.dlq", { where: `age>${text}` }),
  "a URN with a space": (_, text) => defineMessage(`${text} `, {} as never),
};

for (const [what, call] of Object.entries(CALLS)) {
  test(`${what} of 5,000 or ten million characters is refused with a short error`, async () => {
    const bq = new BabelQueue(memory(), { companion: true });
    for (const length of [5_000, 10_000_000]) {
      await assert.rejects(async () => await call(bq, "x".repeat(length)), (error: Error) => {
        assert.ok(error.message.length < 600, `the error has ${error.message.length} characters`);
        assert.match(error.message, /xxx…/);
        return "code" in error && error.code === "invalid_option";
      });
    }
    await bq.close();
  });
}

test("a shortened value has its length, and no part of a password", async () => {
  const bq = new BabelQueue(memory());
  const messageId = `redis://app:${"open sesame ".repeat(20)}@cache`;
  await assert.rejects(bq.publish(URN, {}, { messageId }), {
    message: /to 'redis:\/\/\*\*\*@cache' \(258 characters\): it must be 1 to 100/,
  });
  await bq.close();
});
