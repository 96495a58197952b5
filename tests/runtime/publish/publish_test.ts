/**
 * Tests what `publish()` and `publishRaw()` pass to the transport, and the errors that they reject
 * with (`runtime/publish/publisher.ts`).
 *
 * A _failed_ publish has not reached the queue. An _uncertain_ publish may have reached it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError, PublishUncertainError } from "@bq/core";
import type { Capabilities, Outgoing, PublishOutcome } from "@bq/core/transport";
import { EnvelopeKeyError } from "@bq/core/codec";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { NOW_MS, parseBody, queuedBodies, URN, withClient } from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

const UUID = /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;

/** Asserts that exactly one message was sent, and returns that message. */
function assertSentOne({ published }: ScriptedTransport): Outgoing {
  assert.equal(published.length, 1);
  assert.equal(published[0]!.messages.length, 1);
  return published[0]!.messages[0]!;
}

// Contract: C100.
test("publish() sends a canonical envelope that names its queue, and returns its meta.id", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const id = await bq.publish(` ${URN}\t`, { order_id: 1042, note: "größe" }, {
      queue: "video",
      traceId: "\n chain-1 ",
    });
    assert.match(id, UUID);
    assert.equal(transport.published[0]?.queue, "video");
    assert.equal(
      text(assertSentOne(transport).body),
      `{"job":"${URN}","trace_id":"chain-1","data":{"order_id":1042,"note":"größe"},"meta":{` +
        `"id":"${id}","queue":"video","lang":"node","schema_version":1,"created_at":${NOW_MS}},` +
        `"attempts":0}`,
    );
  });
});

test("on an open connection, publishes reach the transport synchronously and in order", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await bq.connect();
    const publishing = [
      bq.publish(URN, {}, { queue: "a" }),
      bq.publishRaw("b", new Uint8Array([1])),
      bq.publishMany([{ message: URN, data: {}, queue: "c" }]),
    ];
    assert.deepEqual(transport.published.map(({ queue }) => queue), ["a", "b", "c"]);
    await Promise.all(publishing);
  });
});

test("publish() gives every message its own id, and replaces a blank trace id", async () => {
  await withClient({}, async ({ bq, transport }) => {
    const ids = [];
    for (const traceId of ["", " \t"]) ids.push(await bq.publish(URN, {}, { traceId }));
    const sent = (await queuedBodies(transport, "shop")).map(parseBody);
    assert.equal(new Set(ids).size, 2);
    assert.equal(sent.length, 2);
    for (const { trace_id } of sent) assert.match(String(trace_id), UUID);
  });
});

test("publish() adds custom keys to meta, but rejects the keys that the contract reserves", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await bq.publish(URN, {}, { meta: { ext: { acme: { tenant: 7n } } } });
    const body = text(assertSentOne(transport).body);
    assert.ok(body.includes(',"ext":{"acme":{"tenant":7}}},"attempts":0}'), body);

    const reservedKeys = [{ name: "id", pointer: "/meta/id" }, { name: "ts", pointer: "/meta/ts" }];
    for (const { name, pointer } of reservedKeys) {
      await assert.rejects(bq.publish(URN, {}, { meta: { [name]: 1 } }), (error) => {
        assert.ok(error instanceof EnvelopeKeyError, `meta.${name} caused ${error}`);
        assert.equal(error.pointer, pointer);
        return true;
      }, `meta.${name} was accepted`);
    }
    assert.equal(transport.published.length, 1);
  });
});

const circular: Record<string, unknown> = { deep: {} };
circular.deep = { back: circular };

const INVALID_DATA: readonly { what: string; data: unknown; path: RegExp }[] = [
  { what: "a nested NaN", data: { a: { b: NaN } }, path: /\/data\/a\/b/ },
  { what: "-Infinity in an array", data: { list: [1, -Infinity] }, path: /\/data\/list\/1/ },
  { what: "a function in an array", data: { list: [() => {}] }, path: /\/data\/list\/0/ },
  // A JSON pointer escapes "/" as "~1".
  { what: "Infinity under a key with a slash", data: { "a/b": Infinity }, path: /\/data\/a~1b/ },
  { what: "a circular reference", data: circular, path: /\/data\/deep\/back/ },
  { what: "an array as the data", data: [1, 2], path: /data/ },
  { what: "a string as the data", data: "text", path: /data/ },
  { what: "a number as the data", data: 5, path: /data/ },
  { what: "a boolean as the data", data: true, path: /data/ },
];

for (const { what, data, path } of INVALID_DATA) {
  test(`publish() rejects ${what}, names its path, and sends nothing`, async () => {
    await withClient({}, async ({ bq, transport }) => {
      await bq.connect();
      await assert.rejects(bq.publish(URN, data as object), (error) => {
        assert.ok(error instanceof BabelQueueError, String(error));
        assert.equal(error.code, "invalid_data");
        assert.match(error.message, path);
        return true;
      });
      assert.equal((await transport.size("shop")).ready, 0);
    });
  });
}

test("publish() writes null data as an empty object, and a bigint as an integer", async () => {
  await withClient({}, async ({ bq, transport }) => {
    await bq.publish(URN, null as never);
    await bq.publish(URN, undefined as never);
    await bq.publish(URN, { n: 12345678901234567890n, gone: undefined });
    const data = (await queuedBodies(transport, "shop")).map((body) =>
      /"data":(\{.*?\})/.exec(body)?.[1]
    );
    assert.deepEqual(data, ["{}", "{}", '{"n":12345678901234567890}']);
  });
});

test("publish() ignores changes to the data and headers after the call", async () => {
  await withClient({}, async ({ bq, transport }) => {
    const data = { n: 1 };
    const headers = { tenant: "7" };
    const publishing = bq.publish(URN, data, { headers });
    data.n = 2;
    headers.tenant = "8";
    await publishing;
    assert.equal((await transport.size("shop")).ready, 1);
    for await (const message of transport.peek("shop")) {
      assert.deepEqual(parseBody(text(message.body)).data, { n: 1 });
      assert.equal(message.headers.tenant, "7");
    }
  });
});

for (const message of ["", " \t\r\n", undefined, null, 7, {}]) {
  test(`publish() rejects ${JSON.stringify(message)} as the URN, and sends nothing`, async () => {
    const transport = new ScriptedTransport();
    await withClient({ transport }, async ({ bq }) => {
      await assert.rejects(bq.publish(message as never, {} as never), (error) => {
        assert.ok(error instanceof BabelQueueError, String(error));
        assert.equal(error.code, "invalid_envelope");
        return true;
      });
      assert.equal(transport.published.length, 0);
    });
  });
}

const transportWithDelay = (publishDelay: Capabilities["publishDelay"]): ScriptedTransport =>
  new ScriptedTransport({}, { capabilities: { publishDelay } });

const DELAY_LIMITS = [
  {
    what: "no delay support",
    publishDelay: { kind: "none" },
    longestMs: 0,
    tooLongMs: 1,
    message: /companion.*as configured cannot delay a message; the delay is 1 ms$/,
  },
  {
    what: "a stated reason for no delay support",
    publishDelay: { kind: "none", why: "set x" },
    longestMs: 0,
    tooLongMs: 1,
    message: /^Cannot publish to 'shop': .* set x; the delay is 1 ms$/,
  },
  {
    what: "limited native delays",
    publishDelay: { kind: "native", maxMs: 900_000 },
    longestMs: 900_000,
    tooLongMs: 900_001,
    message: /900001 ms exceeds .* 900000 ms$/,
  },
  {
    what: "delay tiers",
    publishDelay: { kind: "tiers", tiersMs: [5_000, 60_000] },
    longestMs: 60_000,
    tooLongMs: 60_001,
    message: /60001 ms exceeds .* 60000 ms$/,
  },
  {
    what: "an empty list of delay tiers",
    publishDelay: { kind: "tiers", tiersMs: [] },
    longestMs: 0,
    tooLongMs: 1,
    message: /cannot delay/,
  },
] as const;

for (const { what, publishDelay, longestMs, tooLongMs, message } of DELAY_LIMITS) {
  test(`on a transport with ${what}, a delay of ${tooLongMs} ms is rejected and ${longestMs} ms is accepted`, async () => {
    const transport = transportWithDelay(publishDelay);
    await withClient({ transport }, async ({ bq }) => {
      const expectedError = { name: "BabelQueueError", code: "unsupported", message };
      await assert.rejects(bq.publish(URN, {}, { delayMs: tooLongMs }), expectedError);
      await assert.rejects(
        bq.publishRaw("shop", new Uint8Array(), { delayMs: tooLongMs }),
        expectedError,
      );
      assert.equal(transport.published.length, 0);
      await bq.publish(URN, {}, { delayMs: longestMs });
      assert.equal(assertSentOne(transport).delayMs ?? 0, longestMs);
    });
  });
}

test("on a transport with unlimited native delays, publish() passes on the largest safe delay", async () => {
  const unlimited = transportWithDelay({ kind: "native" });
  await withClient({ transport: unlimited }, async ({ bq }) => {
    await bq.publish(URN, {}, { delayMs: Number.MAX_SAFE_INTEGER });
    assert.equal(assertSentOne(unlimited).delayMs, Number.MAX_SAFE_INTEGER);
  });
});

const KEYS = [
  { what: "a string key", key: "order-7" },
  { what: "an empty key", key: "" },
  { what: "a null key", key: null },
  { what: "a binary key", key: Uint8Array.of(0, 255) },
];

for (const { what, key } of KEYS) {
  test(`publish() passes on ${what} unchanged, and the headers without empty entries or a prototype`, async () => {
    const transport = new ScriptedTransport();
    await withClient({ transport }, async ({ bq }) => {
      const headers = { tenant: "7", none: "", "": "x" };
      await bq.publish(URN, {}, { key, headers });
      const outgoing = assertSentOne(transport);
      assert.deepEqual(outgoing.key, key);
      assert.deepEqual(Object.entries(outgoing.headers!), [["tenant", "7"]]);
      assert.equal(Object.getPrototypeOf(outgoing.headers), null);
      assert.equal("delayMs" in outgoing, false);
    });
  });
}

// Contract: G1.
test("publishRaw() sends the given body, key, delay and headers, and adds nothing", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const body = Uint8Array.of(0xff, 0x00, 0x7b);
    const result = await bq.publishRaw("video", body, {
      key: "k",
      delayMs: 5,
      headers: { tenant: "7" },
    });
    assert.equal(result, undefined);
    assert.equal(transport.published[0]?.queue, "video");
    const { headers, ...rest } = assertSentOne(transport);
    assert.deepEqual(rest, { body, key: "k", delayMs: 5 });
    assert.deepEqual({ ...headers }, { tenant: "7" });
  });
});

test("messages published without waiting arrive in the order of the calls", async () => {
  await withClient({}, async ({ bq, transport }) => {
    await Promise.all(Array.from({ length: 50 }, (_, n) => bq.publish(URN, { n })));
    const order = (await queuedBodies(transport, "shop")).map((body) => parseBody(body).data);
    assert.deepEqual(order, Array.from({ length: 50 }, (_, n) => ({ n })));
  });
});

const plainError = new Error("queue full");
const connectionError = new ConnectionError("gone");

interface TransportFailure {
  readonly what: string;
  readonly publish: () => Promise<readonly PublishOutcome[]>;
  readonly code: string;
  /** Omitted if the transport's error reaches the caller unwrapped, and so has no cause. */
  readonly cause?: unknown;
}

const TRANSPORT_FAILURES: readonly TransportFailure[] = [
  {
    what: "reports 'failed' with a plain error",
    publish: () => Promise.resolve([{ status: "failed", error: plainError }]),
    code: "publish_failed",
    cause: plainError,
  },
  {
    what: "reports 'failed' with a ConnectionError",
    publish: () => Promise.resolve([{ status: "failed", error: connectionError }]),
    code: "connection",
  },
  {
    what: "reports 'uncertain' with a plain error",
    publish: () => Promise.resolve([{ status: "uncertain", error: plainError }]),
    code: "publish_uncertain",
    cause: plainError,
  },
  {
    what: "reports 'uncertain' with a ConnectionError",
    publish: () => Promise.resolve([{ status: "uncertain", error: connectionError }]),
    code: "publish_uncertain",
    cause: connectionError,
  },
  {
    what: "reports 'uncertain' with a PublishUncertainError",
    publish: () =>
      Promise.resolve([{ status: "uncertain", error: new PublishUncertainError("cut") }]),
    code: "publish_uncertain",
  },
  {
    what: "rejects with a plain error",
    publish: () => Promise.reject(plainError),
    code: "publish_failed",
    cause: plainError,
  },
  {
    what: "rejects with a string",
    publish: () => Promise.reject("no route"),
    code: "publish_failed",
    cause: "no route",
  },
  {
    what: "rejects with a ConnectionError",
    publish: () => Promise.reject(connectionError),
    code: "connection",
  },
  {
    what: "rejects with a PublishUncertainError",
    publish: () => Promise.reject(new PublishUncertainError("cut")),
    code: "publish_uncertain",
  },
  {
    what: "throws synchronously",
    publish: () => {
      throw plainError;
    },
    code: "publish_failed",
    cause: plainError,
  },
];

for (const { what, publish, code, cause } of TRANSPORT_FAILURES) {
  test(`if the transport ${what}, publish() and publishRaw() reject with the code '${code}'`, async () => {
    const transport = new ScriptedTransport({ publish });
    await withClient({ transport }, async ({ bq }) => {
      for (const call of [bq.publish(URN, {}), bq.publishRaw("shop", new Uint8Array())]) {
        await assert.rejects(call, (error) => {
          assert.ok(error instanceof BabelQueueError, String(error));
          assert.equal(error.code, code);
          assert.deepEqual(error.cause, cause);
          assert.equal(error instanceof PublishUncertainError, code === "publish_uncertain");
          return true;
        });
      }
    });
  });
}

const KEY_SUPPORT = [
  {
    result: "warns once if the transport does not support keys",
    keys: false,
    codes: ["keyDropped"],
  },
  { result: "does not warn if the transport supports keys", keys: true, codes: [] },
];

for (const { result, keys, codes } of KEY_SUPPORT) {
  test(`publish() with a key ${result}`, async () => {
    const transport = new ScriptedTransport({}, { capabilities: { keys } });
    await withClient({ transport }, async ({ bq, seen }) => {
      await bq.publish(URN, {});
      assert.deepEqual(seen.of("warning"), []);
      for (const key of ["a", "b"]) await bq.publish(URN, {}, { key });
      assert.deepEqual(seen.of("warning").map(({ code }) => code), codes);
    });
  });
}
