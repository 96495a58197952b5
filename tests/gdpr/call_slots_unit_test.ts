/**
 * Tests the limit on the messages of one call that are encrypted at a time (`gdpr/call_slots.ts`).
 *
 * @module
 * @level unit
 */

import { type Cipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { text } from "../fixtures/bytes.ts";
import { queuedBodies, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";
import { visibleCipher } from "./visible_cipher.ts";

const schemas = mapProvider({ [URN]: { properties: { pin: { "x-gdpr-sensitive": true } } } });
const numbers = Array.from({ length: 1_200 }, (_, n) => n);
const items = numbers.map((n) => ({ message: URN, data: { n, pin: n }, key: "a" }));

test("publishMany() encrypts 1,000 messages at a time, and holds up no other call", () =>
  withClient({}, async ({ bq, transport }) => {
    const [full, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    let callCount = 0;
    const cipher: Cipher = {
      ...visibleCipher,
      async encrypt(plaintext): Promise<string> {
        if (text(plaintext) === "-1") return "other";
        if (++callCount === 1_000) full.resolve();
        await released.promise;
        return "ciphertext";
      },
    };
    bq.use(gdpr({ schemas, cipher }));

    const publishing = bq.publishMany(items);
    await full.promise;
    await bq.publish(URN, { n: -1, pin: -1 });
    assert.equal(callCount, 1_000);

    released.resolve();
    await publishing;
    const queued = await Array.fromAsync(transport.peek("shop", { max: 2_000 }));
    const sent = queued.map(({ body }) => JSON.parse(text(body)).data.n);
    assert.deepEqual(sent, [-1, ...numbers]);
  }));

test("a large publishMany() rejects and sends nothing if every encryption fails", () =>
  withClient({}, async ({ bq, transport }) => {
    const cipher = { ...visibleCipher, encrypt: () => null as unknown as string };
    await bq.use(gdpr({ schemas, cipher })).connect();
    await assert.rejects(bq.publishMany(items), /the cipher did not return a string/);
    assert.deepEqual(await queuedBodies(transport, "shop"), []);
  }));

test("a cancelled publishMany() does not encrypt the messages that were still waiting", () =>
  withClient({}, async ({ bq }) => {
    const [full, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    let callCount = 0;
    const cipher: Cipher = {
      ...visibleCipher,
      async encrypt(): Promise<string> {
        if (++callCount === 1_000) full.resolve();
        await released.promise;
        return "ciphertext";
      },
    };
    const innerCalls: Promise<string>[] = [];
    bq.use({
      name: "observer",
      publish(_message, next): Promise<string> {
        innerCalls.push(next());
        return innerCalls.at(-1)!;
      },
    });
    bq.use(gdpr({ schemas, cipher }));

    const controller = new AbortController();
    const publishing = bq.publishMany(items, { signal: controller.signal });
    await full.promise;
    controller.abort();
    await assert.rejects(publishing, /the publish was cancelled/);

    released.resolve();
    await Promise.allSettled(innerCalls);
    assert.equal(callCount, 1_000);
    await assert.rejects(innerCalls.at(-1)!, { code: "publish_failed" });
  }));
