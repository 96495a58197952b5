/**
 * Tests signatures, replay protection, results and shutdown in `features/webhook/`. Contract: C203.
 *
 * A sender _pushes_ messages, and gets one _result_ for each, such as `done` or `retry`. A request
 * is valid if its timestamp is within `toleranceMs`, by default 300 s, of the client's clock.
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
const OTHER_SECRET = btoa("another secret of 26 bytes");
const DONE = { status: "done" };
const RETRY = { status: "retry", delayMs: 0 };

function post(body: BodyInit, headers: Record<string, string>): Request {
  const init = { method: "POST", headers, body, duplex: "half" };
  return new Request("https://shop.example/webhook", init);
}

async function signedPost(
  body: string | Uint8Array<ArrayBuffer>,
  headers: Record<string, string> = {},
  nowMs = NOW_MS,
): Promise<Request> {
  return post(body, { ...await signWebhook(body, { secret, nowMs }), ...headers });
}

/** Calls `receiveWebhook()`. Returns the HTTP status, and the results or else the error. */
async function send(bq: BabelQueue, request: Request, overrides: Partial<WebhookOptions> = {}) {
  const response = await receiveWebhook(bq, request, {
    secret,
    replayCache: new InMemoryStore(),
    ...overrides,
  });
  const { results, error } = await response.json();
  const { status } = response;
  return results ? { status, results } : { status, error };
}

test("webhook: signatures are compatible with the standardwebhooks package in both directions", async () => {
  const body = sampleBodyWith({ data: '"data":{"name":"é😀"}' });
  new Webhook(secret).verify(body, await signWebhook(body, { secret: [OTHER_SECRET, secret] }));
  await withClient({}, async ({ bq }) => {
    bq.handle(SAMPLE_URN, ({ name }) => assert.equal(name, "é😀"));
    const request = post(body, {
      "webhook-id": "msg_1",
      "webhook-timestamp": `${NOW_MS / 1_000}`,
      "webhook-signature": `v1a,AAAA ${new Webhook(secret).sign("msg_1", new Date(NOW_MS), body)}`,
    });
    assert.deepEqual(await send(bq, request, { secret: [OTHER_SECRET, secret] }), {
      status: 200,
      results: [DONE],
    });
    assert.equal(bq.health().connected, false, "the webhook connected to the broker");
  });
});

const signSampleBody = () => signWebhook(SAMPLE_BODY, { secret, nowMs: NOW_MS });
const endlessStream = () =>
  new ReadableStream({ pull: (stream) => stream.enqueue(new Uint8Array(512)) });

const REFUSED_REQUESTS = [
  {
    what: "the method GET",
    create: () => new Request("https://shop.example/"),
    status: 405,
    error: /POST/,
  },
  {
    what: "no signature headers",
    create: () => post(SAMPLE_BODY, {}),
    status: 401,
    error: /missing/,
  },
  {
    what: "a signature that is not base64",
    create: () => signedPost(SAMPLE_BODY, { "webhook-signature": "v1,!" }),
    status: 401,
    error: /malformed/,
  },
  {
    what: "a timestamp that is not a number",
    create: () => signedPost(SAMPLE_BODY, { "webhook-timestamp": "NaN" }),
    status: 401,
    error: /malformed/,
  },
  {
    what: "a dot in its id",
    create: () => signedPost(SAMPLE_BODY, { "webhook-id": "a.1" }),
    status: 401,
    error: /malformed/,
  },
  {
    what: "an empty signature",
    create: () => signedPost(SAMPLE_BODY, { "webhook-signature": "v1," }),
    status: 401,
    error: /does not match/,
  },
  {
    what: "an id changed after signing",
    create: () => signedPost(SAMPLE_BODY, { "webhook-id": "other" }),
    status: 401,
    error: /does not match/,
  },
  {
    what: "a timestamp changed after signing",
    create: () => signedPost(SAMPLE_BODY, { "webhook-timestamp": `${NOW_MS / 1_000 + 1}` }),
    status: 401,
    error: /does not match/,
  },
  {
    what: "a body changed after signing",
    create: async () => post(`${SAMPLE_BODY} `, await signSampleBody()),
    status: 401,
    error: /does not match/,
  },
  {
    what: "a signature from another secret",
    create: async () =>
      post(SAMPLE_BODY, await signWebhook(SAMPLE_BODY, { secret: OTHER_SECRET, nowMs: NOW_MS })),
    status: 401,
    error: /does not match/,
  },
  {
    what: "a timestamp 301 s in the past",
    create: () => signedPost(SAMPLE_BODY, {}, NOW_MS - 301_000),
    status: 401,
    error: /clock by 301000 ms; the limit is 300000/,
  },
  {
    what: "a timestamp 301 s in the future",
    create: () => signedPost(SAMPLE_BODY, {}, NOW_MS + 301_000),
    status: 401,
    error: /clock by 301000 ms/,
  },
  {
    what: "an endless body",
    create: async () => post(endlessStream(), await signSampleBody()),
    status: 413,
    error: /limit is 1000 bytes/,
  },
  {
    what: "a truncated batch",
    create: () => signedPost(`[${SAMPLE_BODY},`),
    status: 400,
    error: /malformed/,
  },
  {
    what: "a batch that is not UTF-8",
    create: () => signedPost(new Uint8Array(latin(`[${SAMPLE_BODY},{"a":"é"}]`))),
    status: 400,
    error: /not UTF-8/,
  },
  {
    what: "a batch item that is a number",
    create: () => signedPost(`[${SAMPLE_BODY},7]`),
    status: 400,
    error: /item 1 is not an object/,
  },
  {
    what: "a batch item whose body is an object",
    create: () => signedPost(`[${SAMPLE_BODY},{"body":{}}]`),
    status: 400,
    error: /messages\[1\].body/,
  },
  {
    what: "a batch item whose attempt is 0",
    create: () => signedPost(`[{"body":"","attempt":0}]`),
    status: 400,
    error: /messages\[0\].attempt/,
  },
];

for (const { what, create, status, error } of REFUSED_REQUESTS) {
  test(`webhook: a request with ${what} gets ${status}, and runs no handler`, async () => {
    await withClient({}, async ({ bq }) => {
      let calls = 0;
      bq.handle(SAMPLE_URN, () => calls++);
      const response = await send(bq, await create(), { maxBodyBytes: 1_000 });
      assert.match(response.error, error);
      assert.equal(response.status, status);
      assert.equal(calls, 0);
    });
  });
}

test("webhook: if the replay cache fails, the call rejects and runs no handler", async () => {
  await withClient({}, async ({ bq }) => {
    let calls = 0;
    bq.handle(SAMPLE_URN, () => calls++);
    const replayCache = { claim: () => Promise.reject(new Error("store down")) };
    await assert.rejects(send(bq, await signedPost(SAMPLE_BODY), { replayCache }), /store down/);
    assert.equal(calls, 0);
  });
});

test("webhook: a request is accepted only once, and an earlier forgery does not block it", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(SAMPLE_URN, () => {});
    const replayCache = new InMemoryStore({ clock });
    // The timestamp is 300 s ahead, so the request is valid for the next 600 s.
    let headers = await signWebhook(SAMPLE_BODY, { secret, id: "one", nowMs: NOW_MS + 300_000 });
    const sendForStatus = async (body = SAMPLE_BODY) =>
      (await send(bq, post(body, headers), { replayCache })).status;
    assert.equal(await sendForStatus("forged"), 401);
    assert.deepEqual((await Promise.all([sendForStatus(), sendForStatus()])).sort(), [200, 409]);

    // At its last valid moment the request is still a replay (409). Then it is too old (401).
    await clock.advance(600_000);
    assert.equal(await sendForStatus(), 409);
    await clock.advance(1);
    assert.equal(await sendForStatus(), 401);

    // The sender's retry has the same id, but a new timestamp and signature.
    headers = await signWebhook(SAMPLE_BODY, { secret, id: "one", nowMs: clock.now() });
    assert.equal(await sendForStatus(), 200);
  });
});

function poisonResult(why: string) {
  return { status: "rejected", reason: "poison", cause: `Undecodable BabelQueue body: ${why}` };
}

test("webhook: a batch gets one result per message, and the status of its worst result", async () => {
  await withClient({ maxAttempts: 3, concurrency: 2 }, async ({ bq }) => {
    bq.handle(SAMPLE_URN, ({ fail }) => {
      if (fail) throw new RetryAfterError(2_500);
    });
    // The brackets and the quote in this string must not confuse the splitting of the batch.
    const failing = sampleBodyWith({ data: '"data":{"fail":"}]\\"{"}' });
    const onLastAttempt = JSON.stringify({ body: failing, attempt: 3 });
    const request = await signedPost(` [${failing} ,\n${SAMPLE_BODY},{},${onLastAttempt}]`);
    const response = await receiveWebhook(bq, request, {
      secret,
      replayCache: new InMemoryStore(),
    });
    const reason = "max attempts exhausted";
    const exhausted = { status: "rejected", reason, cause: `its handler failed (${reason})` };
    const missingUrn = poisonResult("neither job nor urn is a string that is not blank");
    assert.deepEqual(await response.json(), {
      results: [{ ...RETRY, delayMs: 2_500 }, DONE, missingUrn, exhausted],
    });
    assert.equal(response.status, 503);
    // The delay of 2,500 ms, rounded up to whole seconds.
    assert.equal(response.headers.get("retry-after"), "3");
  });
});

test("webhook: a body that is not JSON gets 422, and is rejected as poison", async () => {
  await withClient({ maxAttempts: 3, concurrency: 2 }, async ({ bq }) => {
    assert.deepEqual(await send(bq, await signedPost("not JSON")), {
      status: 422,
      results: [
        poisonResult("the body is no JSON object"),
      ],
    });
  });
});

test("webhook: an empty batch gets 200 and no results", async () => {
  await withClient({ maxAttempts: 3, concurrency: 2 }, async ({ bq }) => {
    assert.deepEqual(await send(bq, await signedPost("[]")), { status: 200, results: [] });
  });
});

test("webhook: a dead-letter record keeps the bytes of its envelope", async () => {
  await withClient(
    { transport: memory({ like: memory() }), maxAttempts: 1, deadLetter: true },
    async ({ bq, transport }) => {
      // Parsing and re-serializing would change the space and both numbers.
      const data = '"data":{"id": 9007199254740993,"price":1.10}';
      const request = await signedPost(`[${sampleBodyWith({ data })}]`);
      assert.deepEqual(await send(bq, request, { queue: "in" }), {
        status: 200,
        results: [{ status: "deadLettered" }],
      });
      const [record] = await queuedBodies(transport, "in.dlq");
      assert.ok(record!.includes(data), `the record is ${record}`);
    },
  );
});

test("webhook: a message gets a retry if its dead-letter record cannot be written", async () => {
  const transport = Object.assign(memory({ like: memory() }), {
    publish: () => Promise.reject(new Error("full")),
  });
  await withClient({ transport, deadLetter: true }, async ({ bq }) => {
    assert.deepEqual(await send(bq, await signedPost("not JSON")), {
      status: 503,
      results: [RETRY],
    });
  });
});

test("webhook: plugins see the trace context and signed headers, but no replay marker", async () => {
  await withClient({}, async ({ bq }) => {
    const seen: unknown[] = [];
    bq.handle(SAMPLE_URN, () => {}).use((ctx, next) => {
      seen.push({ headers: { ...ctx.headers }, replay: ctx.replay, attempt: ctx.attempt });
      return next();
    });
    const headers = { "bq-replay-bypass": "1", tenant: "7" };
    const batch = `[${SAMPLE_BODY},${JSON.stringify({ body: SAMPLE_BODY, headers, attempt: 2 })}]`;
    await send(bq, await signedPost(batch, { ...headers, traceparent: SAMPLE_TRACEPARENT }));
    assert.deepEqual(seen, [
      { headers: { traceparent: SAMPLE_TRACEPARENT }, replay: false, attempt: 1 },
      { headers: { tenant: "7" }, replay: false, attempt: 2 },
    ]);
  });
});

test("webhook: a 503 includes an error if the client is closed, but not for an ordinary retry", async () => {
  await withClient({}, async ({ bq, clock }) => {
    bq.handle(SAMPLE_URN, () => Promise.reject(new RetryAfterError(0)));
    const push = async () => {
      const options = { secret, replayCache: new InMemoryStore() };
      const response = await receiveWebhook(bq, await signedPost(SAMPLE_BODY), options);
      return { status: response.status, ...await response.json() };
    };
    assert.deepEqual(await push(), { status: 503, results: [RETRY] });
    await advanceUntilSettled(bq.close(), clock);
    const { error, ...rest } = await push();
    assert.deepEqual(rest, { status: 503, results: [RETRY] });
    assert.match(error, /client is closed; await receiveWebhook\(\) before calling close\(\)/);
  });
});

test("webhook: close() waits for concurrent calls, and unfinished messages get a retry", async () => {
  await withClient({}, async ({ bq, clock }) => {
    const { opened, open } = latch();
    let started = 0;
    bq.handle(SAMPLE_URN, () => {
      started++;
      // The first handler finishes at `open()`. The second never does.
      return started === 1 ? opened : latch().opened;
    });
    const push = () => receiveMessages(bq, [{ body: SAMPLE_BODY }, { body: SAMPLE_BODY }]);
    const calls = Promise.all([push(), push()]);
    await eventually(() => started === 2);
    const closing = bq.close();
    await clock.advance(1_000);
    assert.equal(bq.health().state, "stopping");
    open();
    await advanceUntilSettled(closing, clock);

    const [firstCall, secondCall] = await calls;
    const callAfterClose = await push();
    assert.deepEqual(firstCall, [DONE, RETRY]);
    assert.deepEqual(secondCall, [RETRY, RETRY]);
    assert.deepEqual(callAfterClose, [RETRY, RETRY]);
    assert.equal(started, 2);
  });
});

const INVALID_OPTIONS = [
  { what: "a missing secret", options: { secret: undefined } },
  { what: "an empty secret", options: { secret: "" } },
  { what: "an empty list of secrets", options: { secret: [] } },
  { what: "a short secret", options: { secret: "hunter22" } },
  { what: "a list with one invalid secret", options: { secret: [secret, "hunter"] } },
  { what: "a missing replayCache", options: { replayCache: undefined } },
];

for (const { what, options } of INVALID_OPTIONS) {
  test(`webhook: ${what} is refused with an error that contains no secret`, async () => {
    await withClient({}, async ({ bq }) => {
      await assert.rejects(send(bq, await signedPost(SAMPLE_BODY), options as never), {
        code: "invalid_option",
        message: /^(?!.*hunter)/,
      });
    });
  });
}

test("webhook: the call rejects if the request's body has already been read", async () => {
  await withClient({}, async ({ bq }) => {
    const request = await signedPost(SAMPLE_BODY);
    await request.text();
    await assert.rejects(send(bq, request), /its body has already been read/);
  });
});

const INVALID_BODIES: { what: string; body: unknown }[] = [
  { what: "a parsed envelope", body: JSON.parse(SAMPLE_BODY) },
  { what: "an array of strings", body: [SAMPLE_BODY] },
  { what: "an ArrayBuffer", body: new ArrayBuffer(2) },
  { what: "undefined", body: undefined },
];

for (const { what, body } of INVALID_BODIES) {
  test(`signWebhook() refuses a body that is ${what}`, async () => {
    await assert.rejects(signWebhook(body as never, { secret }), {
      code: "invalid_option",
      message: /a string or a Uint8Array/,
    });
  });
}

test("webhook: the signature headers are also accepted with the prefix svix-", async () => {
  await withClient({}, async ({ bq }) => {
    const headers = Object.entries(await signWebhook(SAMPLE_BODY, { secret, nowMs: NOW_MS }))
      .map(([name, value]) => [name.replace("webhook", "svix"), value]);
    const request = post(SAMPLE_BODY, Object.fromEntries(headers));
    bq.handle(SAMPLE_URN, () => {});
    assert.deepEqual(await send(bq, request), { status: 200, results: [DONE] });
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
    const retryLater = { status: "retry", delayMs: 5_000 };
    const results = await receiveMessages(bq, pushed, { concurrency: 6 });
    assert.deepEqual(results, [DONE, retryLater, retryLater, DONE, retryLater, DONE]);
    assert.deepEqual(ran.slice(0, 2), ["a1", "b1"]);
    assert.deepEqual(ran.slice(2).sort(), ["a2", "b2"]);
  });
});

test("webhook: a message waits for a slow handler with the same key, without a receive failure", async () => {
  await withClient({}, async ({ bq, clock, seen }) => {
    bq.handle(SAMPLE_URN, () => clock.sleep(45_000));
    const pushed = [{ body: SAMPLE_BODY, key: "a" }, { body: SAMPLE_BODY, key: "a" }];
    const results = await advanceUntilSettled(
      receiveMessages(bq, pushed, { concurrency: 2 }),
      clock,
    );
    assert.deepEqual(results, [DONE, DONE]);
    assert.deepEqual(seen.of("receiveFailed"), []);
  });
});

for (const concurrency of [1, 2, 4]) {
  test(`webhook: a failed dead-letter write blocks the rest of its key, at concurrency ${concurrency}`, async () => {
    const transport = memory({ like: memory() });
    transport.publish = () => Promise.resolve([{ status: "failed", error: new Error("full") }]);
    await withClient({ transport, deadLetter: true }, async ({ bq, clock, seen }) => {
      let runs = 0;
      bq.handle(SAMPLE_URN, () => void runs++);
      const pushed = ["not json", SAMPLE_BODY, SAMPLE_BODY].map((body) => ({ body, key: "a" }));
      const results = await advanceUntilSettled(
        receiveMessages(bq, [...pushed, { body: SAMPLE_BODY }], { concurrency }),
        clock,
      );
      // Only the last message, which has no key, reaches the handler.
      assert.deepEqual(results, [RETRY, RETRY, RETRY, DONE]);
      assert.equal(runs, 1);
      assert.deepEqual(seen.of("leaseLost"), []);
    });
  });
}
