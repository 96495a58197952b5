/**
 * Tests how a PostgreSQL store stops listening for writes (`outbox/clients.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { postgresStore } from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";

test("listen() calls unlisten as a method of the subscription, as Bun.sql requires", async () => {
  const subscription = {
    isListening: true,
    unlisten() {
      this.isListening = false;
      return Promise.resolve();
    },
  };
  const client = { unsafe() {}, listen: () => Promise.resolve(subscription) };
  await postgresStore(client).listen!(() => {}, AbortSignal.abort());
  assert.equal(subscription.isListening, false);
});
