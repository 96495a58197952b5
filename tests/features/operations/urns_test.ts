/**
 * The row of each URN, from the reports of workers, on the fake clock.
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

const MAIL = "urn:babel:mail:send";
const WAITS = { retry: { baseMs: HOUR, maxMs: HOUR }, concurrency: 10 };

test("the workers' counts of a URN are summed, and the latest error is shown while its retry waits", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    for (const worker of [client(WAITS).bq, client(WAITS).bq]) {
      worker.handle(URN, ({ ms }) => clock.sleep(Number(ms)));
      await start(worker.handle(MAIL, ({ n }) => Promise.reject(new Error(`refused ${n}`))), clock);
    }
    for (let n = 0; n < 30; n++) await bq.publish(URN, { ms: n === 7 ? 5_000 : 200 });
    await bq.publish(MAIL, { n: 1 });
    await clock.advance(10 * SECOND);
    const [atMs, messageId] = [clock.now(), await bq.publish(MAIL, { n: 2 })];
    await clock.advance(4 * SECOND);
    assert.deepEqual((await statuses(bq))[0]!.urns, [
      {
        urn: MAIL,
        handled: 0,
        failed: 2,
        typicalMs: 0,
        lastError: { message: "refused 2", atMs, messageId },
      },
      { urn: URN, handled: 30, failed: 0, typicalMs: 200 },
    ]);
  }));

test("a row has at most 20 URNs, the failing one among them, and 300 characters of its error", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client(WAITS);
    for (let n = 0; n < 40; n++) await bq.handle(`${URN}${n}`, () => {}).publish(`${URN}${n}`, {});
    await bq.handle(MAIL, () => Promise.reject(new Error("x".repeat(1e5)))).publish(MAIL, {});
    await start(bq, clock);
    await clock.advance(4 * SECOND);
    const urns = (await statuses(bq))[0]!.urns!;
    assert.deepEqual({ count: urns.length, error: urns[0]!.lastError?.message }, {
      count: 20,
      error: "x".repeat(300),
    });
  }));

test("the login of a URL in an error does not reach the companion, also where the error is cut", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client(WAITS);
    const error = new Error(`${"x".repeat(275)} postgres://app:${"hunter2".repeat(200)}@db/shop`);
    await bq.handle(MAIL, () => Promise.reject(error)).publish(MAIL, {});
    await start(bq, clock);
    await clock.advance(4 * SECOND);
    const { message } = (await statuses(bq))[0]!.urns![0]!.lastError!;
    assert.equal(message.slice(276), "postgres://***@db/shop");
  }));

test("a decrypted value that an error quotes does not reach the companion", () =>
  withFixture(BROKERS.redis, async ({ clock, client, store }) => {
    const { bq } = client(WAITS);
    const email = { type: "string", "x-gdpr-sensitive": "contact" };
    bq.use(gdpr({
      schemas: mapProvider({ [MAIL]: { type: "object", properties: { email } } }),
      cipher: new AesGcmCipher(new Uint8Array(32).fill(7)),
    }));
    bq.handle(MAIL, ({ email }) => Promise.reject(new Error(`no mailbox ${email}`)));
    await bq.publish(MAIL, { email: "ada@example.com" });
    await start(bq, clock);
    const stored = async (): Promise<string> =>
      `${await store.workers(clock.now(), new AbortController().signal)}`;
    await eventually(async () => {
      await clock.advance(2 * SECOND);
      assert.match(await stored(), /"no mailbox \[redacted\]"/);
    });
    assert.doesNotMatch(await stored(), /ada@/);
  }));
