/**
 * The manual's code for Laravel, and each way to write foreign bytes, beside real Laravel.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent, type BabelQueueOptions } from "@bq/core";
import { planEdit, planImport } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { redis, type RedisOptions, type RedisTransport } from "@bq/redis";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { absentLaravel, startLaravel } from "../../fixtures/interop/laravel.ts";
import { codeOfManual } from "../../fixtures/interop/manual.ts";
import { runPhp } from "../../fixtures/interop/php.ts";
import type { Peer, PeerReservation } from "../../fixtures/interop/peer.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";

const ignore = await absentRedis() || await absentLaravel();
const broker = brokerOfFile(ignore, () => startRedis());
const URN = "urn:babel:orders:created";
/** As Laravel's database driver writes it. Parsing and writing it again would change both numbers. */
const PAYLOAD = '{"uuid":"u","job":"A\\\\B@call","data":{"id":9007199254740993,"price":1.0}}';
const COUNTED = `${PAYLOAD.slice(0, -1)},"attempts":0}`;
const UNCOUNTABLE: readonly string[] = [
  '{"job":"a","attempts":null}',
  '{"job":"a","attempts":"many"}',
  '{"job":"a","attempts":true}',
  '{"job":"a","attempts":[1]}',
  '{"job":"a","attempts":1e400}',
  '{"job":"a","attempts":0,"x":"\\ud800"}',
  '\ufeff{"attempts":0,"job":"a"}',
  "not json",
];

const CLIENT = codeOfManual("guides", "Laravel", "ts");
const PROVIDER = codeOfManual("reference", "Failed messages in Laravel", "php");

interface Scene {
  readonly laravel: Peer;
  readonly queue: string;
  readonly bq: BabelQueue;
  readonly transport: RedisTransport;
  /** The messages of the warnings with this code. */
  warnings(code: string): string[];
}

function scene(name: string, run: (scene: Scene) => Promise<void>, options?: BabelQueueOptions) {
  test(name, async () => {
    const queue = freshQueue();
    const events: BabelQueueEvent[] = [];
    const transport = redis({ url: broker().url, layout: "zset" });
    const bq = new BabelQueue(transport, { queue, onEvent: (one) => events.push(one), ...options });
    const laravel = await startLaravel(broker().url);
    const warnings = (code: string): string[] =>
      events.flatMap((one) => one.type === "warning" && one.code === code ? [one.message] : []);
    try {
      await run({ laravel, queue, bq, transport, warnings });
    } finally {
      await bq.close();
      await laravel.close();
    }
  }, { ignore });
}

/** Returns the body that Laravel's next pop gives. */
async function popped(
  { laravel, queue }: Pick<Scene, "laravel" | "queue">,
): Promise<string | null> {
  const { reservation, body } = await laravel.ask<PeerReservation>("pop", { queue, timeout: 0 });
  return reservation === null ? null : atob(body);
}

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

scene("the manual's worker leaves Laravel's own jobs to Laravel", async ({ laravel }) => {
  const queue = "orders";
  // The peer has no REDIS_PREFIX.
  const unprefixed = (options: RedisOptions) => redis({ ...options, prefix: "queues:" });
  const make = new Function("BabelQueue", "redis", "url", `${CLIENT} return bq;`);
  const bq: BabelQueue = make(BabelQueue, unprefixed, broker().url);
  bq.events();
  bq.handle(URN, () => {});
  for (const n of [1, 2, 3]) await laravel.ask("queueMail", { queue, n });
  await laravel.publish({ queue, job: URN, data: { n: 4 } });
  const { handled, released } = await bq.consume({ maxMessages: 4 }).finally(() => bq.close());
  assert.deepEqual({ handled, released }, { handled: 1, released: 3 });
  // With one try, a job would fail if our worker had counted its delivery.
  await laravel.ask("work", { queue, urns: [], count: 3, tries: 1, idle: 60 });
  const { sent } = await laravel.ask<{ sent: number[] }>("sentMails", {});
  assert.deepEqual(sent.toSorted(), [1, 2, 3]);
});

test("the manual's delayed message from Laravel waits, and is handled when due", async () => {
  const { url } = broker();
  const queue = freshQueue();
  const cast = codeOfManual("guides", "Send an empty map from PHP", "php");
  const delay = codeOfManual("guides", "Delay a message from Laravel", "php");
  const code = cast + delay.replaceAll("orders", queue);
  const overdue = code.replace("time() +", "time() -");
  const inAnHour = code.replace("time() + 60", "time() + 3600");
  runPhp("laravel_sample.php", { url, code: inAnHour, urn: URN, data: { n: 1, options: [] } });
  runPhp("laravel_sample.php", { url, code: overdue, urn: URN, data: { n: 2, options: [] } });

  const client = CLIENT.replace("orders", queue);
  const make = new Function("BabelQueue", "redis", "url", `${client} return bq;`);
  const bq: BabelQueue = make(BabelQueue, redis, url);
  const handled: unknown[] = [];
  bq.handle(URN, (data) => void handled.push(data));
  try {
    await bq.consume({ maxMessages: 1 });
    assert.deepEqual(handled, [{ n: 2, options: {} }]);
    assert.equal((await bq.size()).delayed, 1);
  } finally {
    await bq.close();
  }
}, { ignore });

for (const isSetUp of [true, false]) {
  const title = isSetUp ? "with the manual's provider keeps" : "as Laravel ships it loses";
  scene(`failed_jobs ${title} our failed messages`, async ({ laravel, queue, bq }) => {
    await laravel.ask("storeFailures", { register: isSetUp ? PROVIDER : "" });
    await bq.publish(URN, { n: 1, list: [], empty: {} });
    const [ours] = await Array.fromAsync(bq.peek(queue));
    await bq.publishRaw(queue, ours!.body);
    await laravel.ask("queueMail", { queue, n: 1, fails: true });
    await laravel.ask("work", { queue, urns: [URN], count: 3, fail: 2, tries: 1 });

    type Row = { uuid: string; payload: string };
    const { rows } = await laravel.ask<{ rows: Row[] }>("failedJobs", {});
    const own = rows.pop()!;
    assert.equal(own.uuid, JSON.parse(own.payload).uuid);
    const text = new TextDecoder().decode(ours!.body);
    assert.deepEqual(rows.map(({ payload }) => payload), isSetUp ? [text, text] : []);
    await assert.rejects(
      planImport(bq, () => [JSON.stringify(own)], { queue }),
      /line 1: the entry is a row from a table.*the 'payload' column/,
    );
  });
}

for (const [fate, deadLetter] of [["dropped", false], ["dead-lettered", true]] as const) {
  scene(`a worker warns once that Laravel's own jobs are ${fate}`, async (given) => {
    const { laravel, queue, bq, warnings } = given;
    bq.handle(URN, () => {});
    await bq.publishRaw(queue, bytes('{"job":"urn:babel:other:thing","attempts":0}'));
    await bq.consume({ maxMessages: 1 });
    assert.deepEqual(warnings("laravelJob"), []);
    for (const n of [1, 2]) await laravel.ask("queueMail", { queue, n });
    await bq.consume({ maxMessages: 2 });
    assert.equal(warnings("laravelJob").length, 1);
    assert.match(
      warnings("laravelJob")[0]!,
      new RegExp(`are being ${fate}\\..*onUnknownUrn: "release"`),
    );
    assert.match(warnings("laravelJob")[0]!, /->delay\(\)/);
  }, { deadLetter, maxAttempts: 1 });
}

scene("an import adds a missing attempts, and keeps every other byte", async (given) => {
  const { bq, queue } = given;
  const lines = [PAYLOAD, JSON.stringify({ queue, body: PAYLOAD }), COUNTED];
  const plan = await planImport(bq, () => lines, { queue });
  assert.match(plan.notes.join(), /will get "attempts":0/);
  await plan.apply();
  for (const _ of lines) assert.equal(await popped(given), COUNTED);
  assert.deepEqual(given.warnings("uncountable"), []);
});

scene("an import to a dead-letter queue changes no byte", async ({ bq, queue, warnings }) => {
  await (await planImport(bq, () => [PAYLOAD], { queue: `${queue}.dlq` })).apply();
  const stored = await Array.fromAsync(bq.peek(`${queue}.dlq`), ({ body }) => body);
  assert.deepEqual(stored, [bytes(PAYLOAD)]);
  assert.deepEqual(warnings("uncountable"), []);
});

scene("an import refuses or warns of each body that Laravel loses", async ({ bq, queue }) => {
  for (const body of UNCOUNTABLE) {
    const verdictOf = (line: string): Promise<string> =>
      planImport(bq, () => [line], { queue }).then(({ warnings }) => `${warnings}`, String);
    assert.match(
      await verdictOf(JSON.stringify({ queue, body })),
      /Laravel worker can silently lose/,
      body,
    );
    // A byte order mark before a line belongs to the file.
    if (body.startsWith("\ufeff")) continue;
    assert.match(
      await verdictOf(body),
      /Cannot import line 1|Laravel worker can silently lose/,
      body,
    );
  }
});

scene("publishRaw warns of each body that Laravel loses", async ({ bq, laravel, warnings }) => {
  for (const body of [PAYLOAD, ...UNCOUNTABLE]) {
    const queue = freshQueue();
    for (const _ of [1, 2]) await bq.publishRaw(queue, bytes(body));
    assert.equal(warnings("uncountable").filter((text) => text.includes(queue)).length, 1, body);
    assert.equal(await popped({ laravel, queue }), null, body);
  }
});

scene("a delayed body is checked too, and attempts may stand anywhere", async (given) => {
  const { bq, queue, warnings } = given;
  const body = '{"attempts": 2, "job":"a"}';
  await bq.publishRaw(queue, bytes(body));
  assert.equal(await popped(given), body);
  assert.deepEqual(warnings("uncountable"), []);
  await bq.publishRaw(queue, bytes(PAYLOAD), { delayMs: 60_000 });
  assert.equal(warnings("uncountable").length, 1);
});

scene("a move from the other layout adds a missing attempts", async (given) => {
  const { bq, queue, transport, warnings } = given;
  const old = new BabelQueue(redis(broker().url));
  for (const body of [PAYLOAD, "not json"]) await old.publishRaw(queue, bytes(body));
  await old.close();
  await bq.connect();
  assert.deepEqual(await transport.moveFromOtherLayout(queue), { moved: 2, left: 0 });
  assert.equal(await popped(given), COUNTED);
  assert.match(warnings("uncountable").join(), /is not a JSON object/);
});

scene("a redrive adds a missing attempts", async (given) => {
  const { bq, queue } = given;
  await bq.publishRaw(`${queue}.dlq`, bytes(PAYLOAD));
  await redrive(bq, `${queue}.dlq`, { toQueue: queue });
  assert.equal(await popped(given), COUNTED);
});

scene("an edit adds a missing attempts", async (given) => {
  const { bq, queue } = given;
  await bq.publishRaw(`${queue}.dlq`, bytes('{"job":"a","data":{"n":1}}'));
  await (await planEdit(bq, `${queue}.dlq`, { toQueue: queue, change: () => ({ n: 2 }) })).apply();
  assert.equal(await popped(given), '{"job":"a","data":{"n":2},"attempts":0}');
});

scene("a timer gains attempts in an import, and else warns when it is due", async (given) => {
  const { bq, queue, warnings } = given;
  bq.handle("A\\B@call", () => {}, { bigint: true });
  const line = JSON.stringify({ queue, body: PAYLOAD, dueAtMs: 1 });
  await (await planImport(bq, () => [line])).apply();
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 60_000 })).handled, 1);
  assert.deepEqual(warnings("uncountable"), []);
  await bq.publishRaw(queue, bytes(PAYLOAD), { delayMs: 50 });
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 60_000 })).deadLettered, 1);
  assert.equal(warnings("uncountable").length, 1);
}, { companion: true });
