/**
 * Tests the webhook: signatures, replays, results and shutdown. Contract: C203.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { type BabelQueue, memory, RetryAfterError } from "@bq/core";
import { InMemoryStore } from "@bq/core/idempotency";
import {
  receiveMessages,
  receiveWebhook,
  signWebhook,
  type WebhookOptions,
} from "@bq/core/webhook";
import { Webhook } from "standardwebhooks";
import {
  SAMPLE_BODY,
  SAMPLE_TRACEPARENT,
  SAMPLE_URN,
  sampleBodyWith,
} from "../../contract/vectors.ts";
import { latin } from "../../fixtures/bytes.ts";
import {
  advanceUntilSettled,
  latch,
  NOW_MS,
  queuedBodies,
  withClient,
} from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const secret = `whsec_${btoa("the secret of these tests")}`;
const OTHER = btoa("another secret of 26 bytes");
const DONE = { status: "done" };
const RETRY = { status: "retry", delayMs: 0 };

function post(body: BodyInit, headers: Record<string, string>): Request {
  const init = { method: "POST", headers, body, duplex: "half" };
  return new Request("https://shop.example/webhook", init);
}

async function signed(
  body: string | Uint8Array<ArrayBuffer>,
  headers: Record<string, string> = {},
  nowMs = NOW_MS,
): Promise<Request> {
  return post(body, { ...await signWebhook(body, { secret, nowMs }), ...headers });
}

/** Returns the status, and the results or the error. */
async function send(bq: BabelQueue, request: Request, more: Partial<WebhookOptions> = {}) {
  const response = await receiveWebhook(bq, request, {
    secret,
    replayCache: new InMemoryStore(),
    ...more,
  });
  const { results, error } = await response.json();
  return [response.status, results ?? error];
}

test("webhook: the library of Standard Webhooks and this one accept each other's signatures", async () => {
  const body = sampleBodyWith({ data: '"data":{"name":"é😀"}' });
  new Webhook(secret).verify(body, await signWebhook(body, { secret: [OTHER, secret] }));
  await withClient({}, async ({ bq }) => {
    bq.handle(SAMPLE_URN, ({ name }) => assert.equal(name, "é😀"));
    const request = post(body, {
      "webhook-id": "msg_1",
      "webhook-timestamp": `${NOW_MS / 1_000}`,
      "webhook-signature": `v1a,AAAA ${new Webhook(secret).sign("msg_1", new Date(NOW_MS), body)}`,
    });
    assert.deepEqual(await send(bq, request, { secret: [OTHER, secret] }), [200, [DONE]]);
    assert.equal(bq.health().connected, false, "it needs no broker");
  });
});

test("webhook: a refused request runs no handler", async () => {
  await withClient({}, async ({ bq }) => {
    let calls = 0;
    bq.handle(SAMPLE_URN, () => calls++);
    const headers = await signWebhook(SAMPLE_BODY, { secret, nowMs: NOW_MS });
    const endless = new ReadableStream({ pull: (stream) => stream.enqueue(new Uint8Array(512)) });
    const refusals: [Request, number, RegExp][] = [
      [new Request("https://shop.example/"), 405, /POST/],
      [post(SAMPLE_BODY, {}), 401, /missing/],
      [await signed(SAMPLE_BODY, { "webhook-signature": "v1,!" }), 401, /malformed/],
      [await signed(SAMPLE_BODY, { "webhook-timestamp": "NaN" }), 401, /malformed/],
      [await signed(SAMPLE_BODY, { "webhook-id": "a.1" }), 401, /malformed/],
      [await signed(SAMPLE_BODY, { "webhook-signature": "v1," }), 401, /does not match/],
      [await signed(SAMPLE_BODY, { "webhook-id": "other" }), 401, /does not match/],
      [
        await signed(SAMPLE_BODY, { "webhook-timestamp": `${NOW_MS / 1_000 + 1}` }),
        401,
        /does not match/,
      ],
      [post(`${SAMPLE_BODY} `, headers), 401, /does not match/],
      [
        post(SAMPLE_BODY, await signWebhook(SAMPLE_BODY, { secret: OTHER, nowMs: NOW_MS })),
        401,
        /does not match/,
      ],
      [
        await signed(SAMPLE_BODY, {}, NOW_MS - 301_000),
        401,
        /clock by 301000 ms; the limit is 300000/,
      ],
      [await signed(SAMPLE_BODY, {}, NOW_MS + 301_000), 401, /clock by 301000 ms/],
      [post(endless, headers), 413, /limit is 1000 bytes/],
      [await signed(`[${SAMPLE_BODY},`), 400, /malformed/],
      [await signed(new Uint8Array(latin(`[${SAMPLE_BODY},{"a":"é"}]`))), 400, /not UTF-8/],
      [await signed(`[${SAMPLE_BODY},7]`), 400, /item 1 is not an object/],
      [await signed(`[${SAMPLE_BODY},{"body":{}}]`), 400, /messages\[1\].body/],
      [await signed(`[{"body":"","attempt":0}]`), 400, /messages\[0\].attempt/],
    ];
    for (const [request, wanted, why] of refusals) {
      const [status, error] = await send(bq, request, { maxBodyBytes: 1_000 });
      assert.match(error, why);
      assert.equal(status, wanted, error);
    }
    const replayCache = { claim: () => Promise.reject(new Error("store down")) };
    await assert.rejects(send(bq, await signed(SAMPLE_BODY), { replayCache }), /store down/);
    assert.equal(calls, 0);
  });
});

test("webhook: a request works once in its whole time window, and a forgery does not block it", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(SAMPLE_URN, () => {});
    const replayCache = new InMemoryStore({ clock });
    let headers = await signWebhook(SAMPLE_BODY, { secret, id: "one", nowMs: NOW_MS + 300_000 });
    const status = async (body = SAMPLE_BODY) =>
      (await send(bq, post(body, headers), { replayCache }))[0];
    assert.equal(await status("forged"), 401);
    assert.deepEqual((await Promise.all([status(), status()])).sort(), [200, 409]);
    await clock.advance(600_000);
    assert.equal(await status(), 409);
    await clock.advance(1);
    assert.equal(await status(), 401);
    headers = await signWebhook(SAMPLE_BODY, { secret, id: "one", nowMs: clock.now() });
    assert.equal(await status(), 200, "the sender's retry has a new signature");
  });
});

test("webhook: a batch gets one result for each message, and the status of the worst", async () => {
  await withClient({ maxAttempts: 3, concurrency: 2 }, async ({ bq }) => {
    bq.handle(SAMPLE_URN, ({ fail }) => {
      if (fail) throw new RetryAfterError(2_500);
    });
    const failing = sampleBodyWith({ data: '"data":{"fail":"}]\\"{"}' });
    const last = JSON.stringify({ body: failing, attempt: 3 });
    const request = await signed(` [${failing} ,\n${SAMPLE_BODY},{},${last}]`);
    const response = await receiveWebhook(bq, request, {
      secret,
      replayCache: new InMemoryStore(),
    });
    const poison = (why: string) => ({
      status: "rejected",
      reason: "poison",
      cause: `Undecodable BabelQueue body: ${why}`,
    });
    const reason = "max attempts exhausted";
    const exhausted = { status: "rejected", reason, cause: `its handler failed (${reason})` };
    const nameless = poison("neither job nor urn is a string that is not blank");
    assert.deepEqual(await response.json(), {
      results: [{ ...RETRY, delayMs: 2_500 }, DONE, nameless, exhausted],
    });
    assert.deepEqual([response.status, response.headers.get("retry-after")], [503, "3"]);
    assert.deepEqual(await send(bq, await signed("not JSON")), [422, [
      poison("the body is no JSON object"),
    ]]);
    assert.deepEqual(await send(bq, await signed("[]")), [200, []]);
  });
});

test("webhook: a dead-letter record keeps the bytes of its envelope", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, transport }) => {
    const data = '"data":{"id": 9007199254740993,"price":1.10}';
    const request = await signed(`[${sampleBodyWith({ data })}]`);
    assert.deepEqual(await send(bq, request, { queue: "in" }), [200, [{ status: "deadLettered" }]]);
    assert.ok((await queuedBodies(transport, "in.dlq"))[0]!.includes(data));
  });
});

test("webhook: the sender keeps a message whose record cannot be written", async () => {
  const transport = Object.assign(memory(), { publish: () => Promise.reject(new Error("full")) });
  await withClient({ transport, deadLetter: true }, async ({ bq }) => {
    assert.deepEqual(await send(bq, await signed("not JSON")), [503, [RETRY]]);
  });
});

test("webhook: plugins see the trace context and signed headers, but no replay marker", async () => {
  await withClient({}, async ({ bq }) => {
    const seen: unknown[] = [];
    bq.handle(SAMPLE_URN, () => {}).use((ctx, next) => {
      seen.push([{ ...ctx.headers }, ctx.replay, ctx.attempt]);
      return next();
    });
    const headers = { "bq-replay-bypass": "1", tenant: "7" };
    const batch = `[${SAMPLE_BODY},${JSON.stringify({ body: SAMPLE_BODY, headers, attempt: 2 })}]`;
    await send(bq, await signed(batch, { ...headers, traceparent: SAMPLE_TRACEPARENT }));
    assert.deepEqual(seen, [[{ traceparent: SAMPLE_TRACEPARENT }, false, 1], [
      { tenant: "7" },
      false,
      2,
    ]]);
  });
});

test("webhook: the 503 of a closed client names that cause, and an ordinary retry does not", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(SAMPLE_URN, () => Promise.reject(new RetryAfterError(0)));
    const push = async () => {
      const options = { secret, replayCache: new InMemoryStore() };
      const response = await receiveWebhook(bq, await signed(SAMPLE_BODY), options);
      return { status: response.status, ...await response.json() };
    };
    assert.deepEqual(await push(), { status: 503, results: [RETRY] });
    await advanceUntilSettled(bq.close(), clock);
    const { error, ...rest } = await push();
    assert.deepEqual(rest, { status: 503, results: [RETRY] });
    assert.match(error, /client is closed; await receiveWebhook\(\) before calling close\(\)/);
  });
});

test("webhook: calls overlap, close() waits for their handlers, and the rest gets a retry", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const { opened, open } = latch();
    let started = 0;
    bq.handle(SAMPLE_URN, () => ++started === 1 ? opened : latch().opened);
    const push = () => receiveMessages(bq, [{ body: SAMPLE_BODY }, { body: SAMPLE_BODY }]);
    const calls = Promise.all([push(), push()]);
    await eventually(() => started === 2);
    const closing = bq.close();
    await clock.advance(1_000);
    assert.equal(bq.health().state, "stopping");
    open();
    await advanceUntilSettled(closing, clock);
    assert.deepEqual([...await calls, await push()], [[DONE, RETRY], [RETRY, RETRY], [
      RETRY,
      RETRY,
    ]]);
    assert.equal(started, 2);
  });
});

test("webhook: a wrong setup throws, and the error contains no secret", async () => {
  await withClient({}, async ({ bq }) => {
    const error = { code: "invalid_option", message: /^(?!.*hunter)/ };
    for (const wrong of [undefined, "", [], "hunter22", [secret, "hunter"]]) {
      await assert.rejects(send(bq, await signed(SAMPLE_BODY), { secret: wrong as never }), error);
    }
    await assert.rejects(
      send(bq, await signed(SAMPLE_BODY), { replayCache: undefined as never }),
      error,
    );
    const used = await signed(SAMPLE_BODY);
    await used.text();
    await assert.rejects(send(bq, used), /its body has already been read/);
  });
});

test("signWebhook() refuses a body that is neither text nor bytes", async () => {
  for (const body of [JSON.parse(SAMPLE_BODY), [SAMPLE_BODY], new ArrayBuffer(2), undefined]) {
    await assert.rejects(signWebhook(body, { secret }), {
      code: "invalid_option",
      message: /a string or a Uint8Array/,
    });
  }
});

test("webhook: the headers may have the names of Svix", async () => {
  await withClient({}, async ({ bq }) => {
    const headers = Object.entries(await signWebhook(SAMPLE_BODY, { secret, nowMs: NOW_MS }))
      .map(([name, value]) => [name.replace("webhook", "svix"), value]);
    const request = post(SAMPLE_BODY, Object.fromEntries(headers));
    assert.deepEqual(await send(bq.handle(SAMPLE_URN, () => {}), request), [200, [DONE]]);
  });
});

test("webhook: the messages of a key run in order, and stop at its first failure", async () => {
  await withClient({}, async ({ bq }) => {
    const ran: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ name }) => {
      ran.push(name);
      if (name === "a2") throw new RetryAfterError(5_000);
    });
    const pushed = ["a1", "a2", "a3", "b1", "a4", "b2"]
      .map((name) => ({
        body: sampleBodyWith({ data: `"data":{"name":"${name}"}` }),
        key: name[0]!,
      }));
    const later = { status: "retry", delayMs: 5_000 };
    const results = await receiveMessages(bq, pushed, { concurrency: 6 });
    assert.deepEqual(results, [DONE, later, later, DONE, later, DONE]);
    assert.deepEqual([ran.slice(0, 2), ran.slice(2).sort()], [["a1", "b1"], ["a2", "b2"]]);
  });
});

test("webhook: a key waits for a handler of any length, without an error", async () => {
  await withClient({}, async ({ bq, clock, seen }) => {
    bq.handle(SAMPLE_URN, () => clock.sleep(45_000));
    const pushed = [{ body: SAMPLE_BODY, key: "a" }, { body: SAMPLE_BODY, key: "a" }];
    const results = await advanceUntilSettled(
      receiveMessages(bq, pushed, { concurrency: 2 }),
      clock,
    );
    assert.deepEqual([results, seen.of("receiveFailed")], [[DONE, DONE], []]);
  });
});

for (const concurrency of [1, 2, 4]) {
  test(`webhook: a record that cannot be written stops its key, at concurrency ${concurrency}`, async () => {
    const transport = memory();
    transport.publish = () => Promise.resolve([{ status: "failed", error: new Error("full") }]);
    await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
      let runs = 0;
      bq.handle(SAMPLE_URN, () => void runs++);
      const pushed = ["not json", SAMPLE_BODY, SAMPLE_BODY].map((body) => ({ body, key: "a" }));
      const results = await advanceUntilSettled(
        receiveMessages(bq, [...pushed, { body: SAMPLE_BODY }], { concurrency }),
        clock,
      );
      assert.deepEqual([results, runs, seen.of("leaseLost")], [[RETRY, RETRY, RETRY, DONE], 1, []]);
    });
  });
}
