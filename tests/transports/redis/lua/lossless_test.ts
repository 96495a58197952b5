/**
 * Tests that reserving a job on the zset layout delivers its exact bytes
 * (`transports/redis/lua/parts/raise.lua`, and `decrementAttempts` in `message.ts`).
 *
 * The script stores a reserved job as a _member_, which has `attempts` raised by one. If the job
 * ends in `,"attempts":N}`, the script _splices_ in the new digits, and the client restores the job
 * by decrementing them. Any other job is re-encoded with _cjson_, Redis's JSON library.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { BabelQueue } from "@bq/core";
import { readEnvelope } from "@bq/core/codec";
import { recorder } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { redis, type RedisTransport } from "@bq/redis";
import { zsetKeys } from "../../../../transports/redis/layouts/zset.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { bytes, latinText } from "../../../fixtures/bytes.ts";
import { decrementAttempts } from "../../../../transports/redis/message.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture, utf8 } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const jobWithAttempts = (attempts: number, pad = ""): string =>
  `{"job":"urn:a:b:c"${pad},"attempts":${attempts}}`;

/** Counts of up to 15 digits, the most that are spliced, including those that carry a digit. */
const anyAttempts = fc.oneof(
  fc.nat({ max: 1_000 }),
  fc.integer({ min: 0, max: 14 }).map((power) => 10 ** power),
  fc.integer({ min: 1, max: 14 }).map((power) => 10 ** power - 1),
  fc.integer({ min: 0, max: 999_999_999_999_998 }),
);

test("decrementAttempts() lowers attempts by one, and changes no other byte", async () => {
  await fc.assert(fc.property(anyAttempts, (count) => {
    assert.equal(
      latinText(decrementAttempts(bytes(jobWithAttempts(count + 1)))),
      jobWithAttempts(count),
    );
  }));
});

// From about 2 KB, the script splices in a scratch key instead of in Lua.
for (
  const { size, pad } of [
    { size: "small", pad: "" },
    { size: "large", pad: `,"data":"${"é".repeat(3_000)}"` },
  ]
) {
  test(`a ${size} job is delivered unchanged, and its member has one more attempt`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    try {
      const counts = [0, 1, 8, 9, 10, 98, 99, 100, 109, 999, 123456789, 999999999999998];
      const jobs = counts.map((count) => utf8(jobWithAttempts(count, pad)));
      await fixture.writeKeys({ ready: jobs });
      const deliveries = await fixture.reserve(64);
      assert.deepEqual(deliveries.map(({ body }) => latinText(body)), jobs);
      const { reserved } = await fixture.readKeys();
      assert.deepEqual(
        reserved.map(({ member }) => member).sort(),
        counts.map((count) => utf8(jobWithAttempts(count + 1, pad))).sort(),
      );
      for (const delivery of deliveries) {
        assert.equal(
          await settleOne(await fixture.subscription(), delivery, { kind: "ack" }),
          "settled",
        );
      }
    } finally {
      await fixture.close();
    }
  }, { ignore });
}

test(
  "a job is spliced only if it ends exactly in its attempts, and is otherwise re-encoded",
  async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    try {
      const jobs = [
        '{"n":0,"a":"/","attempts": 1}',
        '{"n":1,"a":"/","attempts":1 }',
        '{"n":2,"a":"/","attempts":1}\n',
        '{"n":3,"attempts":1,"a":"/"}',
        '{"n":4,"a":"/","attempts":-1}',
        '{"n":5,"a":"/","attempts":-0}',
        '{"n":6,"a":"/","attempts":1.0}',
        '{"n":7,"a":"/","attempts":1000000000000000}',
        '{"n":8,"a":"/", "attempts":1}',
        '{"attempts":1}',
        // Only this job has the ending that is spliced.
        '{"a":"\\",\\"attempts\\":1}","attempts":1}',
      ];
      await fixture.writeKeys({ ready: jobs });
      const deliveries = await fixture.reserve(64);
      assert.deepEqual(deliveries.map(({ body }) => latinText(body)), jobs);
      const members = (await fixture.readKeys()).reserved.map(({ member }) => member);
      const listing = `the members are:\n${members.join("\n")}`;
      assert.ok(members.includes('{"a":"\\",\\"attempts\\":1}","attempts":2}'), listing);
      // cjson escapes every slash, which shows that all nine jobs with a slash were re-encoded.
      assert.equal(members.filter((member) => member.includes("\\/")).length, 9, listing);
      assert.ok(members.includes('{"attempts":2}'), listing);
    } finally {
      await fixture.close();
    }
  },
  { ignore },
);

test("a body whose count has leading zeros is delivered unchanged, and is poison", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    await fixture.writeKeys({ ready: ['{"a":1,"attempts":007}'] });
    const delivery = await fixture.reserveOne();
    assert.equal(latinText(delivery.body), '{"a":1,"attempts":007}');
    assert.equal(readEnvelope(delivery.body).validate().status, "poison");
  } finally {
    await fixture.close();
  }
}, { ignore });

// These generators produce JSON text, including many values that cjson rejects.
const anyNumber = fc.oneof(
  fc.double({ noNaN: true, noDefaultInfinity: true }).map(String),
  fc.constantFrom("1e400", "-1e400", "1E+309", "1e308", "1.8e308", "1e-400", "0e999", "123e306"),
  fc.integer({ min: 1, max: 400 }).map((length) => "9".repeat(length)),
);
const anyString = fc.oneof(
  fc.string().map((value) => JSON.stringify(value)),
  fc.constantFrom(
    '"\\ud800"',
    '"\\udc00"',
    '"\\ud83d\\ude00"',
    '"\\uD83D\\uDE00\\ud800"',
    '"\\\\ud800"',
    '"a\\ud83dx"',
    '"4e400"',
    '"12345678-1234-4e12-8e99-12e400abcdef"',
    '":1e400,"',
  ),
);
const anyValue = fc.oneof(anyNumber, anyString, fc.constantFrom("[]", "{}", "null", "true"));
const META = '"meta":{"id":"i","queue":"q","lang":"go","schema_version":1,"created_at":0}';
/** A body with such values, either at its top level or in the `data` of a canonical envelope. */
const anyBody = fc.tuple(fc.array(anyValue, { maxLength: 6 }), fc.boolean()).map(
  ([values, inData]) => {
    const fields = values.map((value, index) => `"m${index}":${value}`);
    return inData
      ? `{"job":"urn:a:b:c","trace_id":"t","data":{${fields.join()}},${META},"attempts":0}`
      : `{${['"job":"urn:a:b:c"', ...fields].join()},"attempts":0}`;
  },
);

test(
  "readEnvelope() with wide: true reports poison for exactly the bodies that cjson rejects",
  async () => {
    const server = await RespClient.connect(broker().port);
    const script =
      "local ok, text = pcall(function() return cjson.encode(cjson.decode(ARGV[1])) end) " +
      "return ok and 1 or 0";
    try {
      await fc.assert(
        fc.property(anyBody, async (value) => {
          const isAcceptedByCjson = await server.call("EVAL", script, 0, bytes(value)) === 1;
          const { status } = readEnvelope(bytes(value), { wide: true }).validate();
          assert.equal(
            status === "poison",
            !isAcceptedByCjson,
            `the status is ${status} for ${value}`,
          );
        }),
        { numRuns: 1_000 },
      );
    } finally {
      await server.close();
    }
  },
  { ignore },
);

for (const reserve of ["splice", "cjson"] as const) {
  test(
    `with reserve: '${reserve}', a body that cjson rejects is dead-lettered as poison`,
    async () => {
      const { transport, queue, close } = openQueue(reserve);
      const seen = recorder();
      const bq = new BabelQueue(transport, { queue, onEvent: seen });
      bq.handle("urn:a:b:c", () => {});
      const bodies = [
        '{"job":"urn:a:b:c","x":1e400,"attempts":0}',
        '{"job":"urn:a:b:c","meta":{"x":-1E400},"attempts":0}',
        '{"job":"urn:a:b:c","x":"\\ud800","attempts":0}',
        `{"job":"urn:a:b:c","x":${"9".repeat(310)},"attempts":0}`,
        `{"job":"urn:a:b:c","trace_id":"t","data":{"x":"\\udc00"},${META},"attempts":0}`,
      ];
      for (const body of bodies) await bq.publishRaw(queue, bytes(body));
      await bq.publishRaw(queue, bytes('{"job":"urn:a:b:c","attempts":0}'));

      const { handled, deadLettered } = await bq.consume({ maxMessages: bodies.length + 1 });
      assert.deepEqual({ handled, deadLettered }, { handled: 1, deadLettered: bodies.length });
      assert.equal(seen.of("poison").length, bodies.length);
      await bq.close();
      await close();
    },
    { ignore },
  );
}

/** Creates a transport and a fresh queue name. `close` deletes the queue's keys. */
function openQueue(reserve: "splice" | "cjson"): {
  readonly transport: RedisTransport;
  readonly queue: string;
  close(): Promise<void>;
} {
  const queue = freshQueue();
  const transport = redis({ url: broker().url, layout: "zset", reserve });
  return {
    transport,
    queue,
    async close() {
      const server = await RespClient.connect(broker().port);
      const dead = zsetKeys(`${queue}.dlq`);
      await server.call("DEL", ...Object.values(zsetKeys(queue)), ...Object.values(dead));
      await server.close();
    },
  };
}

test(
  "a snapshot subscription reserves every body unchanged, and close() requeues them",
  async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    try {
      const bodies = [
        "not JSON",
        '{"a":1,"attempts":0}',
        '{"attempts":3,"n":9007199254740993,"list":[]}',
      ];
      await fixture.writeKeys({
        ready: [bodies[0]!],
        delayed: [{ member: bodies[1]!, score: 1 }],
        reserved: [{ member: bodies[2]!, score: 1 }],
      });
      const { signal } = new AbortController();
      const options = { prefetch: 5, receiving: signal, lost: () => {}, snapshot: true };
      const snapshot = await fixture.transport.subscribe(fixture.queue, options);
      assert.equal((await snapshot.receive(5, 0)).length, 3);
      assert.deepEqual((await fixture.readKeys()).reserved.map(({ member }) => member), bodies);

      // A requeue goes through the delayed set.
      await snapshot.close();
      assert.deepEqual((await fixture.readKeys()).delayed.map(({ member }) => member), bodies);
    } finally {
      await fixture.close();
    }
  },
  { ignore },
);
