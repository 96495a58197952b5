/**
 * Tests that one script call requeues only a limited part of a backlog, so that Redis can serve
 * other clients in between, and that later calls requeue the rest
 * (`transports/redis/lua/parts/pages.lua`). Also tests `requeueUnexpiring()`.
 *
 * `fixture.reserve(1)` is one script call. It requeues due messages and then reserves one, so the
 * ready list grows by one message less than the call requeued.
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
/** The fixture's initial time, in Unix seconds. */
const NOW = 1_760_000_000;

/** A kind of message that is waiting to be moved to the ready list. */
interface Backlog {
  readonly name: string;
  readonly layout: "legacy" | "zset";
  readonly toKeyState: (bodies: readonly string[]) => KeyState;
}

const BACKLOGS: readonly Backlog[] = [
  {
    name: "delayed messages that are due",
    layout: "zset",
    toKeyState: (bodies) => ({ delayed: bodies.map((member) => ({ member, score: NOW - 1 })) }),
  },
  {
    name: "expired reservations",
    layout: "zset",
    toKeyState: (bodies) => ({ reserved: bodies.map((member) => ({ member, score: NOW - 1 })) }),
  },
  {
    name: "expired reservations",
    layout: "legacy",
    toKeyState: (bodies) => ({
      processing: bodies,
      deadlines: bodies.map((body, index) => ({
        member: `${String(index).padStart(32, "0")}:${body}`,
        score: NOW - 1,
      })),
    }),
  },
];

/** Creates numbered bodies, in the order that a sorted set gives them at equal scores. */
function createBodies(count: number, paddingBytes = 0): string[] {
  return Array.from({ length: count }, (_, n) => {
    const id = String(n).padStart(6, "0");
    return `{"job":"urn:babel:n","trace_id":"t","data":{"n":"${id}","pad":"${
      "x".repeat(paddingBytes)
    }"},` +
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

for (const { name, layout, toKeyState } of BACKLOGS) {
  test(`one call requeues 1,000 ${name} by default, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      await fixture.writeKeys(toKeyState(createBodies(1_200)));
      await fixture.reserve(1);
      const afterFirstCall = await fixture.readKeys();
      assert.equal(afterFirstCall.ready.length, 999);

      // The second call requeues the other 200. Two of the 1,200 are then reserved.
      await fixture.reserve(1);
      assert.equal((await fixture.readKeys()).ready.length, 1_198);
      assert.deepEqual(afterFirstCall.ready.slice(0, 2).map(numberOf), ["000001", "000002"]);
    });
  }, { ignore });

  test(`one call requeues about a megabyte of ${name}, and at least one, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      await fixture.writeKeys(toKeyState(createBodies(9, 400_000)));
      await fixture.reserve(1);
      const requeued = (await fixture.readKeys()).ready.length + 1;
      assert.ok(requeued >= 3 && requeued < 9, `one call requeued ${requeued} of 9 messages`);

      // A single message exceeds the limit, so the call requeues only that one, and reserves it.
      await fixture.writeKeys(toKeyState(createBodies(2, 3_000_000)));
      await fixture.reserve(1);
      assert.equal((await fixture.readKeys()).ready.length, 0);
    });
  }, { ignore });

  test(`one call requeues all ${name} with migrationBatchSize: -1, ${layout}`, async () => {
    await withFixture(layout, { migrationBatchSize: -1 }, async (fixture) => {
      await fixture.writeKeys(toKeyState(createBodies(1_200)));
      await fixture.reserve(1);
      assert.equal((await fixture.readKeys()).ready.length, 1_199);
    });
  }, { ignore });

  test(`a snapshot and a worker each get all of 2,500 ${name}, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      await fixture.writeKeys(toKeyState(createBodies(2_500)));
      // `migrate()` opens a snapshot, which is the subscription that tools use.
      await fixture.migrate();
      assert.equal((await fixture.readKeys()).ready.length, 2_500);

      await fixture.writeKeys(toKeyState(createBodies(2_500)));
      const queue = fixture.queue;
      const bq = new BabelQueue(redis({ url: broker().url, layout }), { queue, deadLetter: true });
      const seen = new Set<string>();
      bq.handle("urn:babel:n", (data) => void seen.add(String(data["n"])));
      // `consume()` stops at an empty receive, and requeues what a concurrent receive got.
      while (seen.size < 2_500) await bq.consume({ waitMs: 0, concurrency: 50 });
      await bq.close();
      assert.equal(seen.size, 2_500);
    });
  }, { ignore });
}

for (const layout of ["legacy", "zset"] as const) {
  test(`requeueUnexpiring() requeues more messages than fit into one call, ${layout}`, async () => {
    await withFixture(layout, {}, async (fixture) => {
      const all = createBodies(1_201);
      const members = layout === "zset"
        ? { reserved: all.map((member) => ({ member, score: Infinity })) }
        : {
          processing: all,
          deadlines: all.map((body, index) => ({
            member: `${String(index).padStart(32, "0")}:${body}`,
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
      const withoutDeadline = createBodies(250);
      await fixture.writeKeys({
        // "twice" is in flight two times, but only one of the copies has a deadline.
        processing: ["twice", ...withoutDeadline, "kept", "twice"],
        deadlines: [
          { member: `${token}:kept`, score: NOW + 90 },
          { member: `${token}:twice`, score: NOW + 90 },
        ],
      });

      // The 250 bodies and one copy of "twice" are requeued.
      assert.equal(await fixture.transport.requeueUnexpiring(fixture.queue), 251);
      const { ready, processing, deadlines } = await fixture.readKeys();
      assert.deepEqual([...ready].sort(), ["twice", ...withoutDeadline].sort());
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
    await fixture.writeKeys({ processing: createBodies(3) });
    fixture.now += 1_000_000;
    assert.deepEqual(await fixture.reserve(), []);
    assert.equal((await fixture.readKeys()).processing.length, 3);
  });
}, { ignore });

function numberOf(body: string): string | undefined {
  return /"n":"([0-9]+)"/.exec(body)?.[1];
}
