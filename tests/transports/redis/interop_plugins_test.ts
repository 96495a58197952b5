/**
 * Encryption and tracing with the published Python SDK, through a real Redis with retries and dead letters between.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { trace } from "@opentelemetry/api";
import { BabelQueue, type BabelQueueOptions, type HandlerContext } from "@bq/core";
import type { JsonObject } from "@bq/core/codec";
import type { Transport } from "@bq/core/transport";
import { AesGcmCipher, gdpr, keyRing } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { redis } from "@bq/redis";
import { text } from "../../fixtures/bytes.ts";
import {
  absentRedis,
  aroundFile,
  type RunningBroker,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { test as register } from "../../fixtures/harness.ts";
import type { Peer } from "../../fixtures/interop/peer.ts";
import { absentPython, startPythonRooms } from "../../fixtures/interop/python.ts";
import { spanIdOf, uuidOf } from "../../../otel/mod.ts";
import { assertCarried } from "../../otel/carried.ts";
import { URN, withTracedClient } from "../../otel/traced.ts";

const ignore = await absentRedis() || await absentPython("rooms");
const LAYOUTS = ["legacy", "zset"] as const;
type Layout = typeof LAYOUTS[number];
/** A retry, a dead letter, another program: each takes its time on a busy machine. */
const TIMEOUT_MS = 120_000;

let broker: RunningBroker | undefined;
const peers: Map<Layout, Peer> = new Map();
if (!ignore) {
  aroundFile(async () => {
    broker = await startRedis();
    for (const layout of LAYOUTS) peers.set(layout, await startPythonRooms(broker.url, layout));
  }, async () => {
    for (const peer of peers.values()) await peer.close();
    await broker?.stop();
  });
}

function test(
  title: string,
  run: (side: Side) => Promise<void>,
  only = LAYOUTS as readonly Layout[],
): void {
  for (const layout of only) {
    register(`Python, ${layout}: ${title}`, async () => {
      const queue = `rooms-${crypto.randomUUID()}`;
      const { url } = broker!;
      await run({
        layout,
        queue,
        peer: peers.get(layout)!,
        transport: () => redis({ url, layout }),
      });
    }, { ignore, timeoutMs: TIMEOUT_MS });
  }
}

/** One test's view. */
interface Side {
  readonly layout: Layout;
  readonly queue: string;
  readonly peer: Peer;
  transport(): Transport;
}

const KEY = new Uint8Array(32).map((_, index) => 7 * index);
const KEY_TEXT = btoa(String.fromCharCode(...KEY));
const MARK = { "x-gdpr-sensitive": true };
const SCHEMA = {
  type: "object",
  properties: {
    email: { type: "string", "x-gdpr-sensitive": "contact" },
    age: MARK,
    score: MARK,
    nothing: MARK,
    flag: MARK,
    profile: MARK,
    addresses: { type: "array", items: { properties: { line: MARK } } },
    phones: { type: "array", items: MARK },
  },
};
const schemas = mapProvider({ [URN]: SCHEMA });

/** A value of each type, text beyond ASCII and what Python and Go escape included. */
function personal(): JsonObject {
  return {
    order_id: 1042,
    email: 'Ad\u00e1 "\u{1F600}" <a&b>\u2028@example.com',
    age: 36,
    score: -0.5,
    nothing: null,
    flag: false,
    profile: { z: 1, a: { "\u00e4": [true, ""] } },
    addresses: [{ line: "Main Street 1", city: "X" }, { city: "Y" }],
    phones: ["+1", ""],
  };
}

/** A client of ours that encrypts. */
async function withOurs<T>(
  { transport, queue }: Side,
  work: (bq: BabelQueue) => Promise<T>,
  options: BabelQueueOptions = {},
): Promise<T> {
  const bq = new BabelQueue(transport(), {
    queue,
    deadLetter: true,
    onEvent: () => {},
    ...options,
  });
  const keys = { old: new Uint8Array(16), shared: KEY };
  bq.use(gdpr({ schemas, cipher: keyRing({ current: "shared", keys }) }));
  try {
    return await work(bq);
  } finally {
    await bq.close();
  }
}

/** Takes messages, fails the first ones, and gives what each handler call saw. */
async function weWork(side: Side, queue: string, count: number, fail = 0): Promise<unknown[]> {
  const seen: unknown[] = [];
  await withOurs(side, async (bq) => {
    bq.handle(URN, (data) => {
      seen.push(data);
      if (seen.length <= fail) throw new Error("asked to fail");
    });
    for (let n = 0; n < count; n++) {
      await bq.consume({ queue, waitMs: 10_000, maxMessages: 1 });
    }
  }, { maxAttempts: queue === side.queue ? 2 : 10 });
  return seen;
}

function theyWork({ peer }: Side, queue: string, count: number, fail = 0): Promise<unknown[]> {
  const request = { queue, job: URN, schema: SCHEMA, key: KEY_TEXT, count, fail, tries: 2 };
  return peer.ask<{ seen: unknown[] }>("workProtected", request).then(({ seen }) => seen);
}

/** Fails unless what waits on a queue is encrypted; gives the text of its data. */
async function sealed(side: Side, queue: string): Promise<string> {
  return await withOurs(side, async (bq) => {
    const bodies: string[] = [];
    for await (const { body } of bq.peek(queue)) bodies.push(text(body));
    assert.equal(bodies.length, 1);
    assert.doesNotMatch(bodies[0]!, /example\.com|Main Street/);
    assert.match(bodies[0]!, /"order_id":1042|"order_id": 1042/);
    return JSON.stringify(JSON.parse(bodies[0]!).data);
  });
}

test("the peer decrypts our message after retries on both sides and our dead letter", async (side) => {
  const { queue } = side;
  await withOurs(side, (bq) => bq.publish(URN, personal()));
  const first = await sealed(side, queue);
  assert.deepEqual(await theyWork(side, queue, 1, 1), [personal()]);
  assert.deepEqual(await weWork(side, queue, 1, 1), [personal()]);
  assert.equal(
    await sealed(side, `${queue}.dlq`),
    first,
    "the ciphertext is the one that was sent",
  );
  assert.deepEqual(await theyWork(side, `${queue}.dlq`, 1), [personal()]);
});

test("we decrypt the peer's message after retries on both sides and its dead letter", async (side) => {
  const { queue, peer } = side;
  await peer.ask("publishProtected", {
    queue,
    job: URN,
    data: personal(),
    schema: SCHEMA,
    key: KEY_TEXT,
  });
  const first = await sealed(side, queue);
  assert.deepEqual(await weWork(side, queue, 1, 1), [personal()]);
  assert.deepEqual(await theyWork(side, queue, 1, 1), [personal()]);
  assert.equal(
    await sealed(side, `${queue}.dlq`),
    first,
    "the ciphertext is the one that was sent",
  );
  assert.deepEqual(await weWork(side, `${queue}.dlq`, 1), [personal()]);
});

test("neither side decrypts what another key encrypted", async (side) => {
  const { queue, peer } = side;
  const key = btoa(String.fromCharCode(...new Uint8Array(32)));
  const request = { queue, job: URN, data: personal(), schema: SCHEMA, key };
  await peer.ask("publishProtected", request);
  assert.deepEqual(await weWork(side, queue, 2), []);
  await withOurs(side, async (bq) => {
    for await (const { body } of bq.peek(`${queue}.dlq`)) {
      const { dead_letter } = JSON.parse(text(body));
      assert.equal(dead_letter.exception, "DecryptError");
      assert.match(dead_letter.error, /^Cannot decrypt '[\w.[\]]+': /);
    }
  });
});

/** A span as the peer reports it. */
interface PeerSpan {
  readonly name: string;
  readonly traceId: string;
  readonly spanId: string;
  readonly parentId: string | null;
  readonly failed: boolean;
}

test("a trace crosses to the peer and back, over a retry and a dead letter on each side", async (side) => {
  const { queue, peer, layout, transport } = side;
  const [back, answer] = [`${queue}-back`, "urn:babel:answer"];
  await withTracedClient(
    async ({ bq, spans, span }) => {
      await bq.publish(URN, { order_id: 1 });
      // The peer fails it once, then dead-letters it; from there it is handled and answered.
      await peer.ask("workTraced", { queue, job: URN, count: 2, fail: 2, tries: 2 });
      const dead = { queue: `${queue}.dlq`, nextQueue: back, nextJob: answer };
      await peer.ask("workTraced", { ...dead, job: URN });
      const active: (string | undefined)[] = [];
      const look = (_: unknown, ctx: HandlerContext): void => {
        active.push(trace.getActiveSpan()?.spanContext().traceId);
        if (ctx.queue === back) throw new Error("asked to fail");
      };
      bq.handle(answer, look, { queue: back });
      bq.handle(answer, look, { queue: `${back}.dlq`, maxAttempts: 10 });
      for (const name of [back, back, `${back}.dlq`]) {
        await bq.consume({ queue: name, waitMs: 10_000, maxMessages: 1 });
      }
      const sent = span(`publish ${URN}`).spanContext();
      assert.deepEqual(active, Array(3).fill(sent.traceId), "one trace on both sides");
      const theirs = (await peer.ask<{ spans: PeerSpan[] }>("spans", {})).spans
        .filter(({ traceId }) => traceId === sent.traceId);
      const processed = theirs.filter(({ name }) => name === `process ${URN}`);
      const answered = theirs.filter(({ name }) => name === `publish ${answer}`);
      // The list layout carries headers; the zset layout has no place for them. Contract: C253.
      const carries = layout === "legacy";
      const stand = await spanIdOf(uuidOf(sent.traceId));
      assert.deepEqual(
        processed.map(({ parentId, failed }) => [parentId, failed]),
        [true, true, false].map((failed) => [carries ? sent.spanId : stand, failed]),
      );
      assert.equal(answered.length, 1);
      assert.equal(answered[0]!.parentId, processed[2]!.spanId);
      const handled = spans().filter(({ name }) => name === `process ${answer}`);
      assert.deepEqual(
        handled.map((one) => one.parentSpanContext?.spanId),
        Array(3).fill(carries ? answered[0]!.spanId : stand),
      );
    },
    {},
    { transport: transport(), queue, maxAttempts: 2, onEvent: () => {} },
  );
});

for (const layout of LAYOUTS) {
  const what = layout === "legacy" ? "baggage and tracestate survive" : "the trace id survives";
  test(`${what} a retry and a dead letter`, async ({ transport, queue }) => {
    await assertCarried(transport(), queue, layout === "legacy");
  }, [layout]);
}

test("the plugin's cipher is the peer's, value by value", async (side) => {
  const { queue, peer } = side;
  const cipher = new AesGcmCipher(KEY);
  await peer.ask("publishProtected", {
    queue,
    job: URN,
    data: personal(),
    schema: SCHEMA,
    key: KEY_TEXT,
  });
  const data = JSON.parse(await sealed(side, queue));
  const opened = async (sealed: string): Promise<string> => text(await cipher.decrypt(sealed));
  assert.equal(await opened(data.age), "36");
  assert.equal(await opened(data.nothing), "null");
  assert.equal(await opened(data.phones[1]), '""');
  assert.equal(await opened(data.profile), '{"a":{"\\u00e4":[true,""]},"z":1}');
}, ["legacy"]);
