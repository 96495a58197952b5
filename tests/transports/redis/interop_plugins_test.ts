/**
 * Tests that encryption (`@bq/core/gdpr`) and tracing (`otel/`) interoperate with the published
 * Python SDK on a real Redis, across retries and dead letters. The _peer_ is a Python process that
 * publishes or consumes on request.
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
/** Generous, because retries, dead letters and the peer are all slow on a busy machine. */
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

/** Registers a test once per layout, each with its own queue. */
function test(
  title: string,
  run: (setup: Setup) => Promise<void>,
  layouts = LAYOUTS as readonly Layout[],
): void {
  for (const layout of layouts) {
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

/** The layout, queue and peer of one test. */
interface Setup {
  readonly layout: Layout;
  readonly queue: string;
  readonly peer: Peer;
  transport(): Transport;
}

const KEY = new Uint8Array(32).map((_, index) => 7 * index);
const KEY_BASE64 = btoa(String.fromCharCode(...KEY));
const SENSITIVE = { "x-gdpr-sensitive": true };
const SCHEMA = {
  type: "object",
  properties: {
    email: { type: "string", "x-gdpr-sensitive": "contact" },
    age: SENSITIVE,
    score: SENSITIVE,
    nothing: SENSITIVE,
    flag: SENSITIVE,
    profile: SENSITIVE,
    addresses: { type: "array", items: { properties: { line: SENSITIVE } } },
    phones: { type: "array", items: SENSITIVE },
  },
};
const schemas = mapProvider({ [URN]: SCHEMA });

/** Returns values of every JSON type, with non-ASCII text and characters Python and Go escape. */
function personalData(): JsonObject {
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

/** Runs `work` with a client that encrypts with `KEY`, which the peer shares. */
async function withEncryptingClient<T>(
  { transport, queue }: Setup,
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

interface ConsumePlan {
  /** The number of deliveries to consume. */
  readonly count: number;
  /** The handler throws on this many of its first calls. */
  readonly fail?: number;
}

/** Consumes with this library, and returns the data that each handler call received. */
async function consumeHere(
  setup: Setup,
  queue: string,
  { count, fail = 0 }: ConsumePlan,
): Promise<unknown[]> {
  const seen: unknown[] = [];
  await withEncryptingClient(setup, async (bq) => {
    bq.handle(URN, (data) => {
      seen.push(data);
      if (seen.length <= fail) throw new Error("asked to fail");
    });
    for (let n = 0; n < count; n++) {
      await bq.consume({ queue, waitMs: 10_000, maxMessages: 1 });
    }
  }, { maxAttempts: queue === setup.queue ? 2 : 10 });
  return seen;
}

/** Like `consumeHere`, but the peer consumes. */
function consumeInPeer(
  { peer }: Setup,
  queue: string,
  { count, fail = 0 }: ConsumePlan,
): Promise<unknown[]> {
  const request = { queue, job: URN, schema: SCHEMA, key: KEY_BASE64, count, fail, tries: 2 };
  return peer.ask<{ seen: unknown[] }>("workProtected", request).then(({ seen }) => seen);
}

/** Asserts that the queue holds one message, which is encrypted. Returns its `data` as JSON. */
async function assertEncrypted(setup: Setup, queue: string): Promise<string> {
  return await withEncryptingClient(setup, async (bq) => {
    const bodies: string[] = [];
    for await (const { body } of bq.peek(queue)) bodies.push(text(body));
    assert.equal(bodies.length, 1);
    assert.doesNotMatch(bodies[0]!, /example\.com|Main Street/);
    assert.match(bodies[0]!, /"order_id":1042|"order_id": 1042/);
    return JSON.stringify(JSON.parse(bodies[0]!).data);
  });
}

test("the peer decrypts our message after it retries it and we dead-letter it", async (setup) => {
  const { queue } = setup;
  await withEncryptingClient(setup, (bq) => bq.publish(URN, personalData()));
  const publishedData = await assertEncrypted(setup, queue);

  // Each side fails one of the two attempts. The dead letter must keep the original ciphertext.
  assert.deepEqual(await consumeInPeer(setup, queue, { count: 1, fail: 1 }), [personalData()]);
  assert.deepEqual(await consumeHere(setup, queue, { count: 1, fail: 1 }), [personalData()]);
  assert.equal(await assertEncrypted(setup, `${queue}.dlq`), publishedData);
  assert.deepEqual(await consumeInPeer(setup, `${queue}.dlq`, { count: 1 }), [personalData()]);
});

test("we decrypt the peer's message after we retry it and the peer dead-letters it", async (setup) => {
  const { queue, peer } = setup;
  await peer.ask("publishProtected", {
    queue,
    job: URN,
    data: personalData(),
    schema: SCHEMA,
    key: KEY_BASE64,
  });
  const publishedData = await assertEncrypted(setup, queue);

  // Each side fails one of the two attempts. The dead letter must keep the original ciphertext.
  assert.deepEqual(await consumeHere(setup, queue, { count: 1, fail: 1 }), [personalData()]);
  assert.deepEqual(await consumeInPeer(setup, queue, { count: 1, fail: 1 }), [personalData()]);
  assert.equal(await assertEncrypted(setup, `${queue}.dlq`), publishedData);
  assert.deepEqual(await consumeHere(setup, `${queue}.dlq`, { count: 1 }), [personalData()]);
});

test("neither side decrypts a message that was encrypted with an unknown key", async (setup) => {
  const { queue, peer } = setup;
  const unknownKey = btoa(String.fromCharCode(...new Uint8Array(32)));
  const request = { queue, job: URN, data: personalData(), schema: SCHEMA, key: unknownKey };
  await peer.ask("publishProtected", request);
  assert.deepEqual(await consumeHere(setup, queue, { count: 2 }), []);
  await withEncryptingClient(setup, async (bq) => {
    assert.equal((await bq.size(`${queue}.dlq`)).ready, 1);
    for await (const { body } of bq.peek(`${queue}.dlq`)) {
      const { dead_letter } = JSON.parse(text(body));
      assert.equal(dead_letter.exception, "DecryptError");
      assert.match(dead_letter.error, /^Cannot decrypt '[\w.[\]]+': /);
    }
  });

  // The peer also fails both attempts without seeing the data, and dead-letters the message.
  const peerQueue = `${queue}-peer`;
  await peer.ask("publishProtected", { ...request, queue: peerQueue });
  assert.deepEqual(await consumeInPeer(setup, peerQueue, { count: 2 }), []);
  await assertEncrypted(setup, `${peerQueue}.dlq`);
});

/** A span as the peer reports it. */
interface PeerSpan {
  readonly name: string;
  readonly traceId: string;
  readonly spanId: string;
  readonly parentId: string | null;
  readonly failed: boolean;
}

test("a trace continues to the peer and back, across a retry and a dead letter on each side", async (setup) => {
  const { queue, peer, layout, transport } = setup;
  const replyQueue = `${queue}-back`;
  const replyUrn = "urn:babel:answer";
  await withTracedClient(
    async ({ bq, spans, span }) => {
      await bq.publish(URN, { order_id: 1 });

      // The peer retries and dead-letters the message, then handles the dead letter and replies.
      await peer.ask("workTraced", { queue, job: URN, count: 2, fail: 2, tries: 2 });
      await peer.ask("workTraced", {
        queue: `${queue}.dlq`,
        nextQueue: replyQueue,
        nextJob: replyUrn,
        job: URN,
      });

      // The reply fails twice here too, and is then handled from its dead-letter queue.
      const activeTraceIds: (string | undefined)[] = [];
      const handleReply = (_: unknown, ctx: HandlerContext): void => {
        activeTraceIds.push(trace.getActiveSpan()?.spanContext().traceId);
        if (ctx.queue === replyQueue) throw new Error("asked to fail");
      };
      bq.handle(replyUrn, handleReply, { queue: replyQueue });
      bq.handle(replyUrn, handleReply, { queue: `${replyQueue}.dlq`, maxAttempts: 10 });
      for (const name of [replyQueue, replyQueue, `${replyQueue}.dlq`]) {
        await bq.consume({ queue: name, waitMs: 10_000, maxMessages: 1 });
      }

      // The spans of both sides belong to the trace of the first publish.
      const sent = span(`publish ${URN}`).spanContext();
      assert.deepEqual(activeTraceIds, Array(3).fill(sent.traceId));
      const peerSpans = (await peer.ask<{ spans: PeerSpan[] }>("spans", {})).spans
        .filter(({ traceId }) => traceId === sent.traceId);
      // The peer names its spans after the queue, as we do under `contract: "1.9"`.
      const processed = peerSpans.filter(({ name }) => name === `process ${queue}`);
      const replySpans = peerSpans.filter(({ name }) => name === `send ${replyQueue}`);
      // Only the legacy layout stores headers. Without them, the parent span's id is derived from
      // the trace id. Contract: C253.
      const storesHeaders = layout === "legacy";
      const derivedSpanId = await spanIdOf(uuidOf(sent.traceId));
      assert.deepEqual(
        processed.map(({ parentId, failed }) => ({ parentId, failed })),
        [true, true, false].map((failed) => ({
          parentId: storesHeaders ? sent.spanId : derivedSpanId,
          failed,
        })),
      );
      assert.equal(replySpans.length, 1);
      assert.equal(replySpans[0]!.parentId, processed[2]!.spanId);
      const handled = spans().filter(({ name }) => name === `process ${replyUrn}`);
      assert.deepEqual(
        handled.map(({ parentSpanContext }) => parentSpanContext?.spanId),
        Array(3).fill(storesHeaders ? replySpans[0]!.spanId : derivedSpanId),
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

test("AesGcmCipher decrypts each field that the peer encrypted to its JSON text", async (setup) => {
  const { queue, peer } = setup;
  const cipher = new AesGcmCipher(KEY);
  await peer.ask("publishProtected", {
    queue,
    job: URN,
    data: personalData(),
    schema: SCHEMA,
    key: KEY_BASE64,
  });
  const data = JSON.parse(await assertEncrypted(setup, queue));
  const decrypt = async (ciphertext: string): Promise<string> =>
    text(await cipher.decrypt(ciphertext));
  assert.equal(await decrypt(data.age), "36");
  assert.equal(await decrypt(data.nothing), "null");
  assert.equal(await decrypt(data.phones[1]), '""');
  // The peer sorts keys, and escapes non-ASCII characters.
  assert.equal(await decrypt(data.profile), '{"a":{"\\u00e4":[true,""]},"z":1}');
}, ["legacy"]);
