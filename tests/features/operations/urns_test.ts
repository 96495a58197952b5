/**
 * Tests the per-URN statistics of `statuses()` (`features/operations/status/urns.ts`).
 *
 * They come from the reports that workers write periodically to the companion store, so each test
 * advances the fake clock by a few seconds before it reads them.
 *
 * @module
 * @level short
 */

import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { statuses } from "@bq/core/operations";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { eventually, test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, SECOND, start, URN, withFixture } from "../companion/fixture.ts";

const MAIL_URN = "urn:babel:mail:send";
const SLOW_RETRIES = { retry: { baseMs: HOUR, maxMs: HOUR }, concurrency: 10 };

test("statuses() sums a URN's counts over all workers, and shows the latest error while its retry waits", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    for (const worker of [client(SLOW_RETRIES).bq, client(SLOW_RETRIES).bq]) {
      worker.handle(URN, ({ ms }) => clock.sleep(Number(ms)));
      await start(
        worker.handle(MAIL_URN, ({ n }) => Promise.reject(new Error(`refused ${n}`))),
        clock,
      );
    }
    // One slow message must not change `typicalMs`.
    for (let n = 0; n < 30; n++) await bq.publish(URN, { ms: n === 7 ? 5_000 : 200 });
    await bq.publish(MAIL_URN, { n: 1 });
    await clock.advance(10 * SECOND);
    const atMs = clock.now();
    const messageId = await bq.publish(MAIL_URN, { n: 2 });
    await clock.advance(4 * SECOND);
    assert.deepEqual((await statuses(bq))[0]!.urns, [
      {
        urn: MAIL_URN,
        handled: 0,
        failed: 2,
        typicalMs: 0,
        lastError: { message: "refused 2", atMs, messageId },
      },
      { urn: URN, handled: 30, failed: 0, typicalMs: 200 },
    ]);
  }));

test("a worker reports at most 20 URNs, including the failing URN with 300 characters of its error", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client(SLOW_RETRIES);
    for (let n = 0; n < 40; n++) await bq.handle(`${URN}${n}`, () => {}).publish(`${URN}${n}`, {});
    await bq.handle(MAIL_URN, () => Promise.reject(new Error("x".repeat(1e5)))).publish(
      MAIL_URN,
      {},
    );
    await start(bq, clock);
    await clock.advance(4 * SECOND);
    const urns = (await statuses(bq))[0]!.urns!;
    assert.equal(urns.length, 20);
    assert.equal(urns[0]!.lastError?.message, "x".repeat(300));
  }));

test("a URL's credentials in an error do not reach the companion, even if they span the truncation point", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client(SLOW_RETRIES);
    // The URL starts at index 276, so its password spans the limit of 300 characters.
    const error = new Error(`${"x".repeat(275)} postgres://app:${"hunter2".repeat(200)}@db/shop`);
    await bq.handle(MAIL_URN, () => Promise.reject(error)).publish(MAIL_URN, {});
    await start(bq, clock);
    await clock.advance(4 * SECOND);
    const { message } = (await statuses(bq))[0]!.urns![0]!.lastError!;
    assert.equal(message.slice(276), "postgres://***@db/shop");
    const storedReports = `${await store.workers(clock.now(), new AbortController().signal)}`;
    assert.match(storedReports, /postgres:/);
    assert.doesNotMatch(storedReports, /app:|hunter2/);
  }));

test("a decrypted value that an error quotes does not reach the companion", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client(SLOW_RETRIES);
    const email = { type: "string", "x-gdpr-sensitive": "contact" };
    bq.use(gdpr({
      schemas: mapProvider({ [MAIL_URN]: { type: "object", properties: { email } } }),
      cipher: new AesGcmCipher(new Uint8Array(32).fill(7)),
    }));
    bq.handle(MAIL_URN, ({ email }) => Promise.reject(new Error(`no mailbox ${email}`)));
    await bq.publish(MAIL_URN, { email: "ada@example.com" });
    await start(bq, clock);
    const storedReports = async (): Promise<string> =>
      `${await store.workers(clock.now(), new AbortController().signal)}`;
    await eventually(async () => {
      await clock.advance(2 * SECOND);
      assert.match(await storedReports(), /"no mailbox \[redacted\]"/);
    });
    assert.doesNotMatch(await storedReports(), /ada@/);
  }));
