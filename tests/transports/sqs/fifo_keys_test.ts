/**
 * Tests keys that cannot be a message group (`checkKey` in `transports/sqs/publishing/fifo.ts`).
 * For a FIFO queue, such a key is refused before a message is stored, because it could never be
 * sent.
 *
 * @module
 * @level short
 * @portable short
 */

import { BabelQueue, PublishManyError } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { sqsFetch } from "@bq/sqs/fetch";
import assert from "node:assert/strict";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

const URN = "urn:babel:orders:created";
/** A message group cannot contain a space. */
const BAD_KEY = "Acme Ltd";
const REFUSAL = { code: "invalid_option", message: /'Acme Ltd'.*cannot be a message group/ };
const DAY_MS = 86_400_000;

function fifoTest(title: string, run: (fixture: Fixture) => Promise<void>): void {
  test(`sqs FIFO: ${title}`, () => withFixture(broker().url, run, { fifo: true }), { ignore });
}

const STORING_CALLS: Record<string, (bq: BabelQueue, queue: string) => Promise<unknown>> = {
  "an outbox": (bq) =>
    new Outbox(bq, new InMemoryOutboxStore()).publish(null, URN, {}, { key: BAD_KEY }),
  "a delayed publish": (bq) => bq.publish(URN, {}, { key: BAD_KEY, delayMs: DAY_MS }),
  "a cancelable publish": (bq) => bq.publish(URN, {}, { key: BAD_KEY, cancelable: true }),
  "a delayed publishRaw()": (bq, queue) =>
    bq.publishRaw(queue, bytes("text"), { key: bytes(BAD_KEY), delayMs: DAY_MS }),
  "schedule()": (bq) => bq.schedule("daily", { everyMs: DAY_MS }, URN, {}, { key: BAD_KEY }),
};

for (const hasPlugin of [false, true]) {
  const situation = hasPlugin ? "with a plugin" : "without plugins";
  const createClient = (fixture: Fixture): BabelQueue => {
    const { bq } = fixture.client({ companion: memoryCompanion() });
    if (hasPlugin) bq.use({ name: "pass", publish: (_, next) => next() });
    return bq;
  };

  for (const [name, call] of Object.entries(STORING_CALLS)) {
    fifoTest(`${situation}, ${name} refuses a key that is not a valid group`, async (fixture) => {
      await assert.rejects(call(createClient(fixture), fixture.queue), REFUSAL);
    });
  }

  fifoTest(`${situation}, publishMany() fails only the message with a bad key`, async (fixture) => {
    const items = ["a", BAD_KEY, "b"].map((key) => ({ message: URN, data: {}, key }));
    const error = await createClient(fixture).publishMany(items).catch((error) => error);
    assert.ok(error instanceof PublishManyError, `publishMany() gave ${error}`);
    const statuses = error.results.map(({ status }) => status);
    assert.deepEqual(statuses, ["confirmed", "failed", "confirmed"]);
  });
}

fifoTest("an outbox accepts a key of bytes, a null key and the longest key", async (fixture) => {
  const { bq } = fixture.client();
  const store = new InMemoryOutboxStore();
  const longestKey = "k".repeat(128);
  for (const key of [bytes("shop-7"), null, longestKey]) {
    await new Outbox(bq, store).publish(null, URN, {}, { key });
  }
  await new OutboxRelay(bq, store).drain();
  const messages = await fixture.peer.receive(fixture.queue, 10);
  const groups = new Set(messages.map(({ Attributes }) => Attributes?.["MessageGroupId"]));
  assert.deepEqual(groups, new Set(["shop-7", fixture.queue, longestKey]));
});

test(
  "sqs: an outbox accepts any key for a standard queue",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client();
      const store = new InMemoryOutboxStore();
      const id = await new Outbox(bq, store).publish(null, URN, {}, { key: BAD_KEY });
      await new OutboxRelay(bq, store).drain();
      assert.equal(JSON.parse((await fixture.take()).Body).meta.id, id);
    }),
  { ignore },
);

test("sqsFetch() with the option fifo refuses a bad key in an outbox", async () => {
  const credentials = { accessKeyId: "test", secretAccessKey: "test" };
  const bq = new BabelQueue(
    sqsFetch({ url: "sqs://us-east-1", endpoint: broker().url, credentials, fifo: true }),
  );
  const outbox = new Outbox(bq, new InMemoryOutboxStore());
  await assert.rejects(outbox.publish(null, URN, {}, { key: BAD_KEY }), REFUSAL)
    .finally(() => bq.close());
}, { ignore });
