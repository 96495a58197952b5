/**
 * Tests the manual's Laravel samples, and the `zset` layout (`transports/redis/layouts/zset.ts`),
 * against real Laravel.
 *
 * Laravel increments a body's `attempts` when it pops the message. If it cannot, the body is
 * _uncountable_, and Laravel loses the message. So each operation that stores another program's
 * bytes must add a missing `attempts`, or warn.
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
import { codeOfExample, codeOfGuide } from "../../fixtures/interop/manual.ts";
import { runPhp } from "../../fixtures/interop/php.ts";
import type { Peer, PeerReservation } from "../../fixtures/interop/peer.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";

const ignore = await absentRedis() || await absentLaravel();
const broker = brokerOfFile(ignore, () => startRedis());
const URN = "urn:babel:orders:created";
/** A job from Laravel's database driver. Parsing and serializing it would change both numbers. */
const WITHOUT_ATTEMPTS =
  '{"uuid":"u","job":"A\\\\B@call","data":{"id":9007199254740993,"price":1.0}}';
const WITH_ATTEMPTS = `${WITHOUT_ATTEMPTS.slice(0, -1)},"attempts":0}`;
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

const CLIENT_SAMPLE = codeOfGuide("Laravel", "ts");
const PROVIDER_SAMPLE = codeOfExample("laravel_failed_jobs.php");

interface Setup {
  readonly laravel: Peer;
  readonly queue: string;
  readonly bq: BabelQueue;
  readonly transport: RedisTransport;
  /** The messages of the warnings with this code. */
  warnings(code: string): string[];
}

function testWithLaravel(
  name: string,
  run: (setup: Setup) => Promise<void>,
  options?: BabelQueueOptions,
) {
  test(name, async () => {
    const queue = freshQueue();
    const events: BabelQueueEvent[] = [];
    const transport = redis({ url: broker().url, layout: "zset" });
    const bq = new BabelQueue(transport, {
      queue,
      onEvent: (event) => events.push(event),
      ...options,
    });
    const laravel = await startLaravel(broker().url);
    const warnings = (code: string): string[] =>
      events.flatMap((event) =>
        event.type === "warning" && event.code === code ? [event.message] : []
      );
    try {
      await run({ laravel, queue, bq, transport, warnings });
    } finally {
      await bq.close();
      await laravel.close();
    }
  }, { ignore });
}

/** Pops a message with Laravel, and returns its body, or null if Laravel got no reservation. */
async function popWithLaravel(
  { laravel, queue }: Pick<Setup, "laravel" | "queue">,
): Promise<string | null> {
  const { reservation, body } = await laravel.ask<PeerReservation>("pop", { queue, timeout: 0 });
  return reservation === null ? null : atob(body);
}

const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);

testWithLaravel("the manual's worker leaves Laravel's own jobs to Laravel", async ({ laravel }) => {
  const queue = "orders";
  // The test's Laravel process has no REDIS_PREFIX.
  const unprefixed = (options: RedisOptions) => redis({ ...options, prefix: "queues:" });
  const runSample = new Function("BabelQueue", "redis", "url", `${CLIENT_SAMPLE} return bq;`);
  const bq: BabelQueue = runSample(BabelQueue, unprefixed, broker().url);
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
  const emptyMapSample = codeOfGuide("Send an empty map from PHP", "php");
  const delaySample = codeOfGuide("Delay a message from Laravel", "php");
  const code = emptyMapSample + delaySample.replaceAll("orders", queue);
  const overdue = code.replace("time() +", "time() -");
  const inAnHour = code.replace("time() + 60", "time() + 3600");
  runPhp("laravel_sample.php", { url, code: inAnHour, urn: URN, data: { n: 1, options: [] } });
  runPhp("laravel_sample.php", { url, code: overdue, urn: URN, data: { n: 2, options: [] } });

  const client = CLIENT_SAMPLE.replace("orders", queue);
  const runSample = new Function("BabelQueue", "redis", "url", `${client} return bq;`);
  const bq: BabelQueue = runSample(BabelQueue, redis, url);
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

for (const hasProvider of [true, false]) {
  const title = hasProvider
    ? "with the manual's provider, failed_jobs keeps"
    : "without the manual's provider, failed_jobs loses";
  testWithLaravel(`${title} our failed messages`, async ({ laravel, queue, bq }) => {
    await laravel.ask("storeFailures", { register: hasProvider ? PROVIDER_SAMPLE : "" });
    // Three jobs fail in Laravel: two identical messages from this library, then a Laravel mail.
    await bq.publish(URN, { n: 1, list: [], empty: {} });
    const [published] = await Array.fromAsync(bq.peek(queue));
    await bq.publishRaw(queue, published!.body);
    await laravel.ask("queueMail", { queue, n: 1, fails: true });
    await laravel.ask("work", { queue, urns: [URN], count: 3, fail: 2, tries: 1 });

    type Row = { uuid: string; payload: string };
    const { rows } = await laravel.ask<{ rows: Row[] }>("failedJobs", {});
    const mailRow = rows.pop()!;
    assert.equal(mailRow.uuid, JSON.parse(mailRow.payload).uuid);
    const text = new TextDecoder().decode(published!.body);
    assert.deepEqual(rows.map(({ payload }) => payload), hasProvider ? [text, text] : []);

    // Importing a whole row fails, with advice to import its payload instead.
    await assert.rejects(
      planImport(bq, () => [JSON.stringify(mailRow)], { queue }),
      /line 1: the entry is a row from a table.*the 'payload' column/,
    );
  });
}

for (
  const { fate, deadLetter } of [
    { fate: "dropped", deadLetter: false },
    { fate: "dead-lettered", deadLetter: true },
  ]
) {
  testWithLaravel(`a worker warns once that Laravel's own jobs are ${fate}`, async (setup) => {
    const { laravel, queue, bq, warnings } = setup;
    bq.handle(URN, () => {});

    // An unknown URN is not a Laravel job.
    await bq.publishRaw(queue, bytes('{"job":"urn:babel:other:thing","attempts":0}'));
    await bq.consume({ maxMessages: 1 });
    assert.deepEqual(warnings("laravelJob"), []);

    // Two Laravel jobs cause one warning.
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

testWithLaravel(
  "an import adds a missing attempts field, and keeps every other byte",
  async (setup) => {
    const { bq, queue } = setup;
    const lines = [
      WITHOUT_ATTEMPTS,
      JSON.stringify({ queue, body: WITHOUT_ATTEMPTS }),
      WITH_ATTEMPTS,
    ];
    const plan = await planImport(bq, () => lines, { queue });
    assert.match(plan.notes.join(), /will get "attempts":0/);
    await plan.apply();
    for (const line of lines) {
      const body = await popWithLaravel(setup);
      assert.equal(body, WITH_ATTEMPTS, `the line ${line} was imported as ${body}`);
    }
    assert.deepEqual(setup.warnings("uncountable"), []);
  },
);

testWithLaravel(
  "an import to a dead-letter queue changes no byte",
  async ({ bq, queue, warnings }) => {
    await (await planImport(bq, () => [WITHOUT_ATTEMPTS], { queue: `${queue}.dlq` })).apply();
    const stored = await Array.fromAsync(bq.peek(`${queue}.dlq`), ({ body }) => body);
    assert.deepEqual(stored, [bytes(WITHOUT_ATTEMPTS)]);
    assert.deepEqual(warnings("uncountable"), []);
  },
);

testWithLaravel(
  "planImport() rejects or warns about each uncountable body",
  async ({ bq, queue }) => {
    for (const body of UNCOUNTABLE) {
      const importWarningsOrError = (line: string): Promise<string> =>
        planImport(bq, () => [line], { queue }).then(({ warnings }) => `${warnings}`, String);
      const wrapped = await importWarningsOrError(JSON.stringify({ queue, body }));
      assert.match(wrapped, /Laravel worker can silently lose/, `wrapped ${body}: '${wrapped}'`);

      // A byte order mark before a line belongs to the file.
      if (body.startsWith("\ufeff")) continue;
      const bare = await importWarningsOrError(body);
      assert.match(
        bare,
        /Cannot import line 1|Laravel worker can silently lose/,
        `bare ${body}: '${bare}'`,
      );
    }
  },
);

testWithLaravel(
  "publishRaw() warns once per queue about a body that Laravel loses",
  async ({ bq, laravel, warnings }) => {
    for (const body of [WITHOUT_ATTEMPTS, ...UNCOUNTABLE]) {
      const queue = freshQueue();
      for (const _ of [1, 2]) await bq.publishRaw(queue, bytes(body));
      const count = warnings("uncountable").filter((text) => text.includes(queue)).length;
      assert.equal(count, 1, `${body} caused ${count} warnings`);
      assert.equal(await popWithLaravel({ laravel, queue }), null, `Laravel reserved ${body}`);
    }
  },
);

testWithLaravel(
  "publishRaw() accepts attempts as the first field, and warns about a delayed body without it",
  async (setup) => {
    const { bq, queue, warnings } = setup;
    const body = '{"attempts": 2, "job":"a"}';
    await bq.publishRaw(queue, bytes(body));
    assert.equal(await popWithLaravel(setup), body);
    assert.deepEqual(warnings("uncountable"), []);
    await bq.publishRaw(queue, bytes(WITHOUT_ATTEMPTS), { delayMs: 60_000 });
    assert.equal(warnings("uncountable").length, 1);
  },
);

testWithLaravel("moveFromOtherLayout() adds a missing attempts field", async (setup) => {
  const { bq, queue, transport, warnings } = setup;
  const legacy = new BabelQueue(redis(broker().url));
  for (const body of [WITHOUT_ATTEMPTS, "not json"]) await legacy.publishRaw(queue, bytes(body));
  await legacy.close();
  await bq.connect();
  assert.deepEqual(await transport.moveFromOtherLayout(queue), { moved: 2, left: 0 });
  assert.equal(await popWithLaravel(setup), WITH_ATTEMPTS);
  assert.match(warnings("uncountable").join(), /is not a JSON object/);
});

testWithLaravel("a redrive adds a missing attempts field", async (setup) => {
  const { bq, queue } = setup;
  await bq.publishRaw(`${queue}.dlq`, bytes(WITHOUT_ATTEMPTS));
  await redrive(bq, `${queue}.dlq`, { toQueue: queue });
  assert.equal(await popWithLaravel(setup), WITH_ATTEMPTS);
});

testWithLaravel("an edit adds a missing attempts field", async (setup) => {
  const { bq, queue } = setup;
  await bq.publishRaw(`${queue}.dlq`, bytes('{"job":"a","data":{"n":1}}'));
  await (await planEdit(bq, `${queue}.dlq`, { toQueue: queue, change: () => ({ n: 2 }) })).apply();
  assert.equal(await popWithLaravel(setup), '{"job":"a","data":{"n":2},"attempts":0}');
});

testWithLaravel(
  "an imported timer gets a missing attempts field, but a raw timer causes a warning when due",
  async (setup) => {
    const { bq, queue, warnings } = setup;
    bq.handle("A\\B@call", () => {}, { bigint: true });
    const line = JSON.stringify({ queue, body: WITHOUT_ATTEMPTS, dueAtMs: 1 });
    await (await planImport(bq, () => [line])).apply();
    assert.equal((await bq.consume({ maxMessages: 1, waitMs: 60_000 })).handled, 1);
    assert.deepEqual(warnings("uncountable"), []);

    // `publishRaw()` stores the same body unchanged. A delay below one second uses a timer.
    await bq.publishRaw(queue, bytes(WITHOUT_ATTEMPTS), { delayMs: 50 });
    assert.deepEqual(warnings("uncountable"), []);
    assert.equal((await bq.consume({ maxMessages: 1, waitMs: 60_000 })).deadLettered, 1);
    assert.equal(warnings("uncountable").length, 1);
  },
  { companion: true },
);
