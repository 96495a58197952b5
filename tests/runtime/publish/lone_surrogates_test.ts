/**
 * Tests which publishes refuse a _lone surrogate_ (`core/surrogate_check.ts`): half of a
 * UTF-16 pair, such as an emoji that `slice()` has cut. Other SDKs treat such a body as poison.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type Plugin } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const HIGH_HALF = "📦".slice(0, 1);
const LOW_HALF = "📦".slice(1);
const DATA = { title: `Shipped ${HIGH_HALF}` };
const PASS_THROUGH: Plugin = { name: "pass", publish: (_, next) => next() };

function refusalOf(pointer: string): { code: string; message: RegExp } {
  const message = new RegExp(`${RegExp.escape(pointer)}: .*lone surrogate.*toWellFormed\\(\\)`);
  return { code: "invalid_data", message };
}

const CALLS: Record<string, (bq: BabelQueue) => Promise<unknown>> = {
  "publish()": (bq) => bq.publish(URN, DATA),
  "publishMany()": (bq) =>
    bq.publishMany([{ message: URN, data: { title: "" } }, { message: URN, data: DATA }]),
  "outbox.publish()": (bq) => new Outbox(bq, new InMemoryOutboxStore()).publish(null, URN, DATA),
  "schedule()": (bq) => bq.schedule("daily", { everyMs: 60_000 }, URN, DATA),
};

const JOB_CALLS: Record<string, (bq: BabelQueue) => Promise<unknown>> = {
  "a job": (bq) => new Jobs(bq).publish(URN, DATA),
  "a job in a transaction": (bq) => {
    const outbox = new Outbox(bq, new InMemoryOutboxStore());
    return new Jobs(bq, { outbox }).publish(URN, DATA, { transaction: {} });
  },
};

for (const hasPlugin of [false, true]) {
  const situation = hasPlugin ? "with a plugin" : "without plugins";

  for (const [name, call] of Object.entries(CALLS)) {
    test(`${situation}, ${name} refuses a lone surrogate, and names the field`, () =>
      withClient({ companion: true }, async ({ bq, seen }) => {
        if (hasPlugin) bq.use(PASS_THROUGH);
        await assert.rejects(call(bq), refusalOf("/data/title"));
        assert.equal((await bq.size()).ready, 0);
        assert.deepEqual(seen.of("warning").filter(({ code }) => code === "notPortable"), []);
      }));
  }

  for (const [name, call] of Object.entries(JOB_CALLS)) {
    test(`${situation}, ${name} with a lone surrogate is accepted, with a warning`, () =>
      withClient({ companion: true }, async ({ bq, seen }) => {
        if (hasPlugin) bq.use(PASS_THROUGH);
        await call(bq);
        assert.equal(seen.of("warning").filter(({ code }) => code === "notPortable").length, 1);
      }));

    test(`${situation}, ${name} with a lone surrogate is refused where it is poison`, async () => {
      const transport = memory();
      const policy = { ...transport.policy, poisonBeyondData: true };
      await using bq = new BabelQueue({ ...transport, policy }, { companion: true });
      if (hasPlugin) bq.use(PASS_THROUGH);
      await assert.rejects(call(bq), refusalOf("/data/title"));
    });
  }
}

test("publishOnce() refuses a lone surrogate, and names the field", () =>
  assert.rejects(publishOnce(memory(), URN, DATA), refusalOf("/data/title")));

const FIELDS = [
  { what: "an array", data: { "a/b": [null, LOW_HALF] }, options: {}, pointer: "/data/a~1b/1" },
  { what: "a key", data: { [LOW_HALF]: 1 }, options: {}, pointer: "/data/\ufffd" },
  { what: "meta", data: {}, options: { meta: { note: HIGH_HALF } }, pointer: "/meta/note" },
];

for (const { what, data, options, pointer } of FIELDS) {
  test(`publish() refuses a lone surrogate in ${what}`, () =>
    withClient({}, ({ bq }) => assert.rejects(bq.publish(URN, data, options), refusalOf(pointer))));
}

test("publish() refuses a lone surrogate that a plugin adds", () =>
  withClient({}, async ({ bq }) => {
    bq.use({ name: "cut", publish: (_, next) => next({ data: DATA }) });
    await assert.rejects(bq.publish(URN, {}), refusalOf("/data/title"));
  }));

test("publish() sends a message whose lone surrogate a plugin has repaired", () =>
  withClient({}, async ({ bq, seen }) => {
    const data = { title: DATA.title.toWellFormed() };
    bq.use({ name: "repair", publish: (_, next) => next({ data }) });
    await bq.publish(URN, DATA);
    assert.equal((await bq.size()).ready, 1);
    assert.deepEqual(seen.of("warning"), []);
  }));

test("with encryption, publish() refuses a lone surrogate only in an unencrypted field", () =>
  withClient({}, async ({ bq }) => {
    const schemas = mapProvider({ [URN]: { properties: { title: { "x-gdpr-sensitive": true } } } });
    bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
    await bq.publish(URN, DATA);
    await assert.rejects(bq.publish(URN, { ...DATA, note: LOW_HALF }), refusalOf("/data/note"));
    assert.equal((await bq.size()).ready, 1);
  }));

test("a schedule that is already declared keeps running if its ticks have a lone surrogate", () =>
  withClient({ companion: true }, async ({ bq, clock }) => {
    // As after an upgrade, `schedule()` sees no lone surrogate, but the later ticks have one.
    let tickCount = 0;
    bq.use({
      name: "cut",
      publish: (_, next) => tickCount++ === 0 ? next() : next({ data: DATA }),
    });
    const titles: unknown[] = [];
    bq.handle(URN, ({ title }) => void titles.push(title));
    await bq.schedule("often", { everyMs: 1_000 }, URN, { title: "first" });
    void bq.run();
    await clock.advance(5_000);
    assert.deepEqual(titles.slice(0, 2), ["first", DATA.title]);
  }));
