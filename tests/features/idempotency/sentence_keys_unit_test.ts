/**
 * Tests an idempotency key that is a sentence from the payload with the word `undefined` in it.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { drain } from "@bq/core/testing";

const MAIL = "urn:babel:mail:send";

Deno.test("a sentence with 'undefined' skips an equal payload, and dead-letters another", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent() {} });
  const sent: unknown[] = [];
  bq.use(idempotent(new InMemoryStore(), { key: ({ envelope }) => `${envelope.data.subject}` }));
  bq.handle(MAIL, ({ to }) => void sent.push(to));
  for (const to of ["ada", "ada", "bob"]) {
    await bq.publish(MAIL, { subject: "Invoice undefined", to });
  }

  await assert.rejects(drain(bq), /key/);

  assert.deepEqual(sent, ["ada"]);
  assert.equal((await bq.size("default.dlq")).ready, 1);
  await bq.close();
});
