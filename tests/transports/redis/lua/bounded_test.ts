/**
 * No call moves more than a bounded number of messages, so that the server answers other clients meanwhile, and
 * nothing is left behind.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture, type FixtureOptions, type KeyState } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
const NOW = 1_760_000_000;

interface Place {
  readonly name: string;
  readonly layout: "legacy" | "zset";
  readonly state: (bodies: readonly string[]) => KeyState;
}

const PLACES: readonly Place[] = [
  {
    name: "delayed messages that are due",
    layout: "zset",
    state: (bodies) => ({ delayed: bodies.map((member) => ({ member, score: NOW - 1 })) }),
  },
  {
    name: "expired reservations",
    layout: "zset",
    state: (bodies) => ({ reserved: bodies.map((member) => ({ member, score: NOW - 1 })) }),
  },
  {
    name: "expired reservations",
    layout: "legacy",
    state: (bodies) => ({
      processing: bodies,
      deadlines: bodies.map((body, at) => ({
        member: `${String(at).padStart(32, "0")}:${body}`,
        score: NOW - 1,
      })),
    }),
  },
];

/** Distinct messages, sorted as a set sorts them. */
function bodies(count: number, pad = 0): string[] {
  return Array.from({ length: count }, (_, n) => {
    const id = String(n).padStart(6, "0");
    return `{"job":"urn:babel:n","trace_id":"t","data":{"n":"${id}","pad":"${"x".repeat(pad)}"},` +
      `"meta":{"id":"${id}","schema_version":1},"attempts":0}`;
  });
}

async function withFixture(
  layout: "legacy" | "zset",
  options: Partial<FixtureOptions>,
  run: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout, ...options });
  try {
    await run(fixture);
  } finally {
    await fixture.close();
  }
}

for (const { name, layout, state } of PLACES) {
  test(`one call requeues 1,000 ${name} by default, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      await fixture.writeKeys(state(bodies(1_200)));
      await fixture.reserve(1);
      const first = await fixture.readKeys();
      assert.equal(first.ready.length, 999);
      await fixture.reserve(1);
      assert.equal((await fixture.readKeys()).ready.length, 1_198);
      assert.deepEqual(first.ready.slice(0, 2).map(numberOf), ["000001", "000002"]);
    });
  }, { ignore });

  test(`one call requeues about a megabyte of ${name}, and at least one, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      await fixture.writeKeys(state(bodies(9, 400_000)));
      await fixture.reserve(1);
      const some = (await fixture.readKeys()).ready.length + 1;
      assert.ok(some >= 3 && some < 9, `${some}`);
      await fixture.writeKeys(state(bodies(2, 3_000_000)));
      await fixture.reserve(1);
      assert.equal((await fixture.readKeys()).ready.length, 0);
    });
  }, { ignore });

  test(`one call requeues all ${name} with -1, ${layout}`, async () => {
    await withFixture(layout, { migrationBatchSize: -1 }, async (fixture) => {
      await fixture.writeKeys(state(bodies(1_200)));
      await fixture.reserve(1);
      assert.equal((await fixture.readKeys()).ready.length, 1_199);
    });
  }, { ignore });

  test(`a worker handles all of the ${name}, and a snapshot counts them, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      await fixture.writeKeys(state(bodies(2_500)));
      await fixture.migrate();
      assert.equal((await fixture.readKeys()).ready.length, 2_500);
      await fixture.writeKeys(state(bodies(2_500)));
      const queue = fixture.queue;
      const bq = new BabelQueue(redis({ url: broker().url, layout }), { queue, deadLetter: true });
      const seen = new Set<string>();
      bq.handle("urn:babel:n", (data) => void seen.add(String(data["n"])));
      // An empty receive ends consume(), and it returns the messages of a concurrent receive.
      while (seen.size < 2_500) await bq.consume({ waitMs: 0, concurrency: 50 });
      await bq.close();
      assert.equal(seen.size, 2_500);
    });
  }, { ignore });
}

for (const layout of ["legacy", "zset"] as const) {
  test(`requeueUnexpiring() requeues more messages than fit into one call, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      const all = bodies(1_201);
      const members = layout === "zset"
        ? { reserved: all.map((member) => ({ member, score: Infinity })) }
        : {
          processing: all,
          deadlines: all.map((body, at) => ({
            member: `${String(at).padStart(32, "0")}:${body}`,
            score: Infinity,
          })),
        };
      await fixture.writeKeys(members);
      assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 1_201);
      assert.equal((await fixture.readKeys()).ready.length, 1_201);
    });
  }, { ignore });
}

test(
  "requeueUnexpiring() requeues in-flight messages of programs that write no deadline",
  async () => {
    await withFixture("legacy", {}, async (fixture) => {
      const token = "0123456789abcdef0123456789abcdef";
      const many = bodies(250);
      await fixture.writeKeys({
        // Twice the same value, and one of them is reserved.
        processing: ["twice", ...many, "kept", "twice"],
        deadlines: [
          { member: `${token}:kept`, score: NOW + 90 },
          { member: `${token}:twice`, score: NOW + 90 },
        ],
      });
      assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 251);
      const { ready, processing, deadlines } = await fixture.readKeys();
      assert.deepEqual([...ready].sort(), ["twice", ...many].sort());
      assert.deepEqual([...processing].sort(), ["kept", "twice"]);
      assert.equal(deadlines.length, 2);
      assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 0);
    });
  },
  { ignore },
);

test("a worker never requeues a message that has no deadline", async () => {
  const queue = freshQueue();
  await withFixture("legacy", { queue }, async (fixture) => {
    await fixture.writeKeys({ processing: bodies(3) });
    fixture.now += 1_000_000;
    assert.deepEqual(await fixture.reserve(), []);
    assert.equal((await fixture.readKeys()).processing.length, 3);
  });
}, { ignore });

function numberOf(body: string): string | undefined {
  return /"n":"([0-9]+)"/.exec(body)?.[1];
}
