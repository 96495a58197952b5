/**
 * The splice of a reserved member: the script raises the count, the client takes it back.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { BabelQueue } from "@bq/core";
import { readEnvelope } from "@bq/core/codec";
import { recorder, settleOne } from "@bq/core/testing";
import { redis, type RedisTransport, zsetKeys } from "@bq/redis";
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
const ending = (attempts: number, pad = ""): string =>
  `{"job":"urn:a:b:c"${pad},"attempts":${attempts}}`;

const attempts = fc.oneof(
  fc.nat({ max: 1_000 }),
  fc.integer({ min: 0, max: 14 }).map((power) => 10 ** power),
  fc.integer({ min: 1, max: 14 }).map((power) => 10 ** power - 1),
  fc.integer({ min: 0, max: 999_999_999_999_998 }),
);

test("a lowered member is the body with one attempt less", () => {
  fc.assert(fc.property(attempts, (count) => {
    assert.equal(latinText(decrementAttempts(bytes(ending(count + 1)))), ending(count));
  }));
});

for (const [size, pad] of [["small", ""], ["large", `,"data":"${"é".repeat(3_000)}"`]] as const) {
  test(`the script raises every count that the client can lower, ${size}`, async () => {
    const fixture = await Fixture.open(broker().port, { layout: "zset" });
    try {
      const counts = [0, 1, 8, 9, 10, 98, 99, 100, 109, 999, 123456789, 999999999999998];
      const jobs = counts.map((count) => utf8(ending(count, pad)));
      await fixture.writeKeys({ ready: jobs });
      const taken = await fixture.reserve(64);
      assert.deepEqual(taken.map(({ body }) => latinText(body)), jobs);
      const { reserved } = await fixture.readKeys();
      assert.deepEqual(
        reserved.map(({ member }) => member).sort(),
        counts.map((count) => utf8(ending(count + 1, pad))).sort(),
      );
      for (const delivery of taken) {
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

test("only a canonical end is spliced; every other body takes the path of cjson", async () => {
  const fixture = await Fixture.open(broker().port, { layout: "zset" });
  try {
    const others = [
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
      '{"a":"\\",\\"attempts\\":1}","attempts":1}',
    ];
    await fixture.writeKeys({ ready: others });
    const taken = await fixture.reserve(64);
    assert.deepEqual(taken.map(({ body }) => latinText(body)), others);
    const members = (await fixture.readKeys()).reserved.map(({ member }) => member);
    assert.ok(members.includes('{"a":"\\",\\"attempts\\":1}","attempts":2}'));
    // cjson escapes every slash.
    assert.equal(members.filter((member) => member.includes("\\/")).length, 9, members.join("\n"));
    assert.ok(members.includes('{"attempts":2}'));
  } finally {
    await fixture.close();
  }
}, { ignore });

test("leading zeros are no count", async () => {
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

/** JSON texts with many values that cjson may reject. */
const number = fc.oneof(
  fc.double({ noNaN: true, noDefaultInfinity: true }).map(String),
  fc.constantFrom("1e400", "-1e400", "1E+309", "1e308", "1.8e308", "1e-400", "0e999", "123e306"),
  fc.integer({ min: 1, max: 400 }).map((length) => "9".repeat(length)),
);
const string = fc.oneof(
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
const member = fc.oneof(number, string, fc.constantFrom("[]", "{}", "null", "true"));
const META = '"meta":{"id":"i","queue":"q","lang":"go","schema_version":1,"created_at":0}';
/** Such members anywhere, or in the data of a canonical envelope. */
const body = fc.tuple(fc.array(member, { maxLength: 6 }), fc.boolean()).map(([values, inData]) => {
  const members = values.map((value, at) => `"m${at}":${value}`);
  return inData
    ? `{"job":"urn:a:b:c","trace_id":"t","data":{${members.join()}},${META},"attempts":0}`
    : `{${['"job":"urn:a:b:c"', ...members].join()},"attempts":0}`;
});

test("the worker refuses exactly what cjson refuses", async () => {
  const server = await RespClient.connect(broker().port);
  const script =
    "local ok, text = pcall(function() return cjson.encode(cjson.decode(ARGV[1])) end) " +
    "return ok and 1 or 0";
  try {
    await fc.assert(
      fc.asyncProperty(body, async (value) => {
        const accepted = await server.call("EVAL", script, 0, bytes(value)) === 1;
        const { status } = readEnvelope(bytes(value), { wide: true }).validate();
        assert.equal(status === "poison", !accepted, value);
      }),
      { numRuns: 1_000 },
    );
  } finally {
    await server.close();
  }
}, { ignore });

test("a body that cjson rejects is poison on both paths", async () => {
  for (const reserve of ["splice", "cjson"] as const) {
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
    for (const one of bodies) await bq.publishRaw(queue, bytes(one));
    await bq.publishRaw(queue, bytes('{"job":"urn:a:b:c","attempts":0}'));
    const { handled, deadLettered } = await bq.consume({ maxMessages: bodies.length + 1 });
    assert.deepEqual([handled, deadLettered], [1, bodies.length]);
    assert.equal(seen.of("poison").length, bodies.length);
    await bq.close();
    await close();
  }
}, { ignore });

/** A queue on the server of the file, and what removes it. */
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

test("a snapshot reserves every body unchanged, and its close returns them", async () => {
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
    await snapshot.close();
    assert.deepEqual((await fixture.readKeys()).delayed.map(({ member }) => member), bodies);
  } finally {
    await fixture.close();
  }
}, { ignore });
