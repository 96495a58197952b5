/**
 * Tests the shop on SQLite and the in-memory transport, with a fake clock.
 *
 * @module
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { memory } from "@bq/core";
import { drain, fakeClock } from "@bq/core/testing";
import { openDatabase } from "./connections.ts";
import { createShop } from "./shop.ts";

const DAY_MS = 86_400_000;

test("each order is confirmed, and only the unpaid one gets a reminder", async () => {
  const clock = fakeClock();
  const mails: string[] = [];
  const database = await openDatabase();
  const { api, bq, relay } = await createShop({
    ...database,
    transport: memory(),
    key: crypto.getRandomValues(new Uint8Array(32)),
    remindAfterMs: DAY_MS,
    sendMail: (to, text) => void mails.push(`${to} ${text}`),
    client: { clock },
  });
  const post = (path: string, body?: object) =>
    api.request(path, { method: "POST", body: JSON.stringify(body ?? {}) });
  const order = async (email: string): Promise<string> =>
    (await (await post("/orders", { item: "lamp", email, address: "1 Main St" })).json()).id;

  try {
    const ada = await order("ada@example.com");
    const bob = await order("bob@example.com");
    assert.equal((await post("/orders", { item: "lamp" })).status, 400);
    assert.equal((await relay.drain()).published, 2);
    for await (const { body } of bq.peek("orders")) {
      assert.doesNotMatch(new TextDecoder().decode(body), /Main St|example\.com/);
    }

    await drain(bq);
    assert.deepEqual(mails.splice(0).sort(), [
      `ada@example.com Order ${ada}: we will send your lamp to 1 Main St.`,
      `bob@example.com Order ${bob}: we will send your lamp to 1 Main St.`,
    ]);
    assert.equal((await bq.size()).timers, 2);

    assert.equal((await post(`/orders/${ada}/pay`)).status, 200);
    assert.equal((await post(`/orders/${ada}/pay`)).status, 404);
    await relay.drain();
    await drain(bq);
    assert.equal((await bq.size()).timers, 1);

    await clock.advance(DAY_MS);
    await drain(bq);
    assert.deepEqual(mails, [`bob@example.com Order ${bob}: please pay.`]);
  } finally {
    await bq.close();
    await database.close();
  }
});
