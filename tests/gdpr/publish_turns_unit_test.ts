/**
 * Tests that encrypted publishes with one key keep their order (`gdpr/publish_turns.ts`).
 *
 * @module
 * @level unit
 */

import { AesGcmCipher, type Cipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { text } from "../fixtures/bytes.ts";
import { type ClientFixture, queuedBodies, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const schemas = mapProvider({ [URN]: { properties: { waitMs: { "x-gdpr-sensitive": true } } } });

/** Runs `work` with a cipher that takes as many milliseconds as the value that it encrypts. */
function withSlowCipher(
  work: (fixture: ClientFixture, sent: () => Promise<unknown[]>) => Promise<void>,
): Promise<void> {
  return withClient({}, async (fixture) => {
    const { bq, clock, transport } = fixture;
    const cipher: Cipher = {
      encrypt: (plaintext) => clock.sleep(Number(text(plaintext))).then(() => "ciphertext"),
      decrypt: (value) => new AesGcmCipher(new Uint8Array(32)).decrypt(value),
    };
    await bq.use(gdpr({ schemas, cipher })).connect();
    const sent = async () =>
      (await queuedBodies(transport, "shop")).map((body) => JSON.parse(body).data.n);
    await work(fixture, sent);
  });
}

test("publishes with one key encrypt concurrently, and are sent in the order of the calls", () =>
  withSlowCipher(async ({ bq, clock }, sent) => {
    const publishes = [300, 200, 100].map((waitMs, n) =>
      bq.publish(URN, { n, waitMs }, { key: "a" })
    );
    publishes.push(bq.publish("urn:babel:orders:unmarked", { n: 3 }, { key: "a" }));
    await clock.advance(300);
    await Promise.all(publishes);
    assert.deepEqual(await sent(), [0, 1, 2, 3]);
  }));

test("a stuck encryption holds up no other key, and its own key only until it times out", () =>
  withSlowCipher(async ({ bq, clock }, sent) => {
    const stuck = assert.rejects(
      bq.publish(URN, { n: 0, waitMs: 20_000 }, { key: "a", timeoutMs: 5_000 }),
    );
    const publishes = [
      bq.publish(URN, { n: 1, waitMs: 1 }, { key: "a" }),
      bq.publish(URN, { n: 2, waitMs: 1 }, { key: "b" }),
    ];
    await clock.advance(1_000);
    assert.deepEqual(await sent(), [2]);

    await clock.advance(4_000);
    await Promise.all([stuck, ...publishes]);
    await clock.advance(20_000);
    assert.deepEqual(await sent(), [2, 1]);
  }));
