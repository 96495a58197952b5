/**
 * Tests where a parent job enters its queue once its last part has ended
 * (`features/jobs/groups.ts`), on `memory()` and on both layouts of a real Redis.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import type { Transport } from "@bq/core/transport";
import { redis } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { queryRedis } from "../../transports/redis/harness.ts";
import { bodiesOf, DOCUMENT, PAGE } from "./documents.ts";

const MAIL = "urn:babel:mails:send";

const noRedis = await absentRedis();
const server = brokerOfFile(noRedis, () => startRedis({ own: true }));

/** Returns a URL whose user may run every command but `forbidden`. */
async function urlWithout(forbidden: string): Promise<string> {
  const user = `no-${forbidden}`;
  const rules = ["on", ">secret", "~*", "&*", "+@all", `-${forbidden}`];
  await queryRedis(server(), user, "ACL", "SETUSER", user, ...rules);
  return server().url.replace("//", `//${user}:secret@`);
}

/** Ends a parent's only part while two mails wait, and returns the URNs in the parent's queue. */
async function queueAfterLastPart(transport: Transport, partSharesQueue: boolean) {
  const queue = `documents-${crypto.randomUUID()}`;
  const partQueue = partSharesQueue ? queue : `${queue}-pages`;
  const bq = new BabelQueue(transport, { companion: true, queue });
  try {
    const jobs = new Jobs(bq).handle(PAGE, async () => {
      for (const _ of [1, 2]) await bq.publish(MAIL, {});
    });
    await jobs.publish(DOCUMENT, {}, { after: [{ message: PAGE, data: {}, queue: partQueue }] });
    await bq.consume({ queue: partQueue, maxMessages: 1, waitMs: 30_000 });
    // A paused worker sends due timers, but receives nothing.
    bq.pause();
    void bq.run();
    await eventually(async () => (await transport.size!(queue)).ready === 3);
    return (await bodiesOf(bq, queue)).map((body) => JSON.parse(body).job).slice(0, 3);
  } finally {
    await bq.close();
  }
}

for (
  const { name, open, ignore } of [
    { name: "memory()", open: () => Promise.resolve(memory()), ignore: false },
    ...(["legacy", "zset"] as const).map((layout) => ({
      name: `Redis (${layout}) without LPUSH`,
      open: async () => redis(await urlWithout("lpush"), { layout }),
      ignore: noRedis,
    })),
  ]
) {
  test(`${name}: a parent goes to the head of the queue that its last part came from`, async () => {
    assert.deepEqual(await queueAfterLastPart(await open(), true), [DOCUMENT, MAIL, MAIL]);
  }, { ignore });

  test(`${name}: a parent joins the tail if its last part had another queue`, async () => {
    assert.deepEqual(await queueAfterLastPart(await open(), false), [MAIL, MAIL, DOCUMENT]);
  }, { ignore });
}

test("memory() lists, pages and removes the messages at its head in their order", async () => {
  const transport = memory();
  const bq = new BabelQueue(transport);
  const bodyOf = (text: string) => new TextEncoder().encode(text);
  await bq.publishRaw("default", bodyOf("tail"));
  const toHead = { toHead: true } as const;
  await transport.publish(
    "default",
    ["a", "b"].map((text) => ({ body: bodyOf(text), timer: toHead })),
  );
  assert.deepEqual(await bodiesOf(bq, "default"), ["a", "b", "tail"]);

  const [first] = await Array.fromAsync(transport.peek!("default", {}));
  const rest = await Array.fromAsync(transport.peek!("default", { after: first!.cursor! }));
  assert.equal(rest.length, 2);
  assert.deepEqual(await transport.remove!("default", [first!]), [true]);
  assert.deepEqual(await bodiesOf(bq, "default"), ["b", "tail"]);
  await bq.close();
});
