/**
 * Tests how a client connects: backoff, timeouts and fatal errors (`runtime/connection/`).
 *
 * Each _attempt_ to connect is one call of the transport's `open()`, which `transport.opens`
 * counts. A _fatal_ error is one that is not retried. `random: () => 0` turns off the jitter.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, BabelQueueError, ConnectionError, memory } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, latch, NOW_MS, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

const refused = (): Promise<never> => Promise.reject(new ConnectionError("refused"));

test("concurrent calls that need the connection share one open()", async () => {
  const opening = latch();
  const transport = new ScriptedTransport({ open: () => opening.opened });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const calls = Promise.all([
      bq.connect(),
      bq.connect(),
      bq.publish(URN, {}),
      bq.publishRaw("shop", new Uint8Array()),
      bq.consume({ waitMs: 0 }),
      bq.consume({ queue: "video", waitMs: 0 }),
    ]);
    await clock.advance(0);
    assert.equal(transport.opens, 1);
    assert.equal(transport.published.length, 0);
    assert.equal(bq.health().connected, false);
    opening.open();
    await advanceUntilSettled(calls, clock);
    await bq.connect();
    assert.equal(transport.opens, 1);
    assert.equal(bq.health().connected, true);
    assert.equal(seen.of("connected").length, 1);
  });
});

test("connect() rejects immediately with a fatal error, and can be called again", async () => {
  const wrongPassword = new ConnectionError("wrong password", { fatal: true });
  const transport = new ScriptedTransport({ open: () => Promise.reject(wrongPassword) });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    await assert.rejects(bq.connect(), (error) => error === wrongPassword);
    await assert.rejects(bq.publish(URN, {}), (error) => error === wrongPassword);
    assert.equal(transport.opens, 2);
    assert.equal(transport.published.length, 0);
    assert.equal(clock.now(), NOW_MS);
    assert.equal(seen.of("disconnected").length, 0);

    // The broker now accepts the connection.
    transport.script = {};
    await bq.connect();
    assert.equal(bq.health().connected, true);
  });
});

/** Asserts that `connect()`, `publish()` and `run()` each reject after one attempt to connect. */
async function assertFatal(failure: Error, isExpected: (error: Error) => boolean): Promise<void> {
  const transport = new ScriptedTransport({ open: () => Promise.reject(failure) });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    await assert.rejects(advanceUntilSettled(bq.connect(), clock), isExpected);
    await assert.rejects(advanceUntilSettled(bq.publish(URN, {}), clock), isExpected);
    const stop = new AbortController();
    const running = assert.rejects(bq.run({ signal: stop.signal }), isExpected);
    await clock.advance(0);
    // If the worker wrongly retries, this resolves `run()`, so the test fails instead of hanging.
    stop.abort();
    await running;
    assert.equal(transport.opens, 3);
    assert.equal(clock.now(), NOW_MS);
    assert.equal(seen.of("disconnected").length, 0);
  });
}

function namedError(name: string, message: string): Error {
  return Object.assign(new Error(message), { name });
}

const notCapable = namedError("NotCapable", 'Requires net access to "localhost:6379"');
const PERMISSION_ERRORS = [
  { what: "NotCapable", failure: notCapable },
  {
    what: "PermissionDenied",
    failure: namedError("PermissionDenied", "Permission denied (os error 13)"),
  },
  {
    what: "NotCapable inside a ConnectionError",
    failure: new ConnectionError("Cannot connect", { cause: notCapable }),
  },
  {
    what: "EPERM from getaddrinfo",
    failure: Object.assign(new Error("getaddrinfo EPERM"), {
      code: "EPERM",
      syscall: "getaddrinfo",
    }),
  },
  {
    what: "NotCapable inside two other errors",
    failure: new Error("Cannot connect", { cause: new Error("socket", { cause: notCapable }) }),
  },
];

for (const { what, failure } of PERMISSION_ERRORS) {
  test(`the permission error ${what} is fatal while connecting`, async () => {
    await assertFatal(failure, (error) => error === failure || error.cause === failure);
  });
}

for (const code of ["invalid_option", "unsupported", "closed"] as const) {
  test(`a BabelQueueError '${code}' is fatal while connecting, and is thrown unchanged`, async () => {
    const mistake = new BabelQueueError(code, "Cannot open: not this way");
    await assertFatal(mistake, (error) => error === mistake);
  });
}

const circular = new ConnectionError("refused");
Object.assign(circular, { cause: circular });

const RETRIED_ERRORS = [
  { what: "an error that is its own cause", failure: circular },
  {
    what: "an error whose `cause` getter throws",
    failure: Object.defineProperty(new ConnectionError("refused"), "cause", {
      get: () => {
        throw new Error("no cause");
      },
    }),
  },
  {
    what: "EPERM from the connect system call",
    failure: Object.assign(new Error("connect EPERM"), { code: "EPERM", syscall: "connect" }),
  },
];

for (const { what, failure } of RETRIED_ERRORS) {
  test(`connect() retries after ${what}`, async () => {
    const transport = new ScriptedTransport({ open: () => Promise.reject(failure) });
    await withClient({ transport }, async ({ bq, clock }) => {
      await assert.rejects(advanceUntilSettled(bq.connect(), clock), (error) => error === failure);
      assert.ok(transport.opens > 2, `open() was called ${transport.opens} times`);
    });
  });
}

test("connect() doubles its backoff and emits every failure", async () => {
  const failure = new ConnectionError("refused");
  const attemptTimesMs: number[] = [];
  const transport = new ScriptedTransport({
    open: ({ clock }) => {
      attemptTimesMs.push(clock.now() - NOW_MS);
      return attemptTimesMs.length < 6 ? Promise.reject(failure) : undefined;
    },
  });
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    await advanceUntilSettled(bq.connect(), clock);
    // The backoffs are 100, 200, 400, 800 and 1,600 ms.
    assert.deepEqual(attemptTimesMs, [0, 100, 300, 700, 1_500, 3_100]);
    assert.deepEqual(seen.of("disconnected").map(({ error }) => error), Array(5).fill(failure));
    assert.equal(seen.events.at(-1)?.type, "connected");
  });
});

test("connect() shortens each backoff by up to 50 % jitter", async () => {
  const attemptTimesMs: number[] = [];
  const transport = new ScriptedTransport({
    open: ({ clock }) => {
      attemptTimesMs.push(clock.now() - NOW_MS);
      return attemptTimesMs.length < 3 ? refused() : undefined;
    },
  });
  await withClient({ transport, random: () => 0.5 }, async ({ bq, clock }) => {
    await advanceUntilSettled(bq.connect(), clock);
    // A random value of 0.5 takes a quarter off the backoffs of 100 and 200 ms.
    assert.deepEqual(attemptTimesMs, [0, 75, 225]);
  });
});

test("connect() gives up after 30 s with the last error", async () => {
  let attempts = 0;
  const transport = new ScriptedTransport({
    open: () => Promise.reject(new ConnectionError(`refused ${++attempts}`)),
  });
  await withClient({ transport, random: () => 0 }, async ({ bq, clock }) => {
    // The backoff doubles from 100 ms, so attempt 9 is at 25.5 s, and the next would be at 51.1 s.
    const outcome = assert.rejects(bq.connect(), { code: "connection", message: "refused 9" });
    let hasRejected = false;
    void outcome.then(() => hasRejected = true);
    await clock.advance(29_999);
    assert.equal(hasRejected, false);
    await clock.advance(1);
    await outcome;
    await clock.advance(100_000);
    assert.equal(attempts, 9);
  });
});

test("connect() rejects after 30 s if open() hangs, and names the transport", async () => {
  const transport = new ScriptedTransport({ open: () => hangForever() });
  await withClient({ transport }, async ({ bq, clock }) => {
    const outcome = assert.rejects(bq.connect(), { code: "connection", message: /'scripted'/ });
    await clock.advance(30_000);
    await outcome;
  });
});

test("connect() rejects immediately if its signal aborts before or during open()", async () => {
  const aborted = AbortSignal.abort();
  const transport = new ScriptedTransport({ open: () => hangForever() });
  await withClient({ transport }, async ({ bq, clock }) => {
    await assert.rejects(bq.connect({ signal: aborted }), ConnectionError);
    const abort = new AbortController();
    const outcome = assert.rejects(bq.connect({ signal: abort.signal }), ConnectionError);
    await clock.advance(10);
    abort.abort();
    await outcome;
    assert.equal(clock.now(), NOW_MS + 10);
  });
});

test("connect() rejects with the last error, and stops retrying, if its signal aborts in backoff", async () => {
  const transport = new ScriptedTransport({ open: refused });
  await withClient({ transport }, async ({ bq, clock }) => {
    const abort = new AbortController();
    const outcome = assert.rejects(bq.connect({ signal: abort.signal }), { message: "refused" });
    await clock.advance(0);
    assert.equal(transport.opens, 1);
    abort.abort();
    await outcome;
    await clock.advance(60_000);
    assert.equal(transport.opens, 1);
  });
});

test("aborting connect() does not affect a publish that waits for the same open()", async () => {
  const opening = latch();
  const transport = new ScriptedTransport({ open: () => opening.opened });
  await withClient({ transport }, async ({ bq, clock }) => {
    const abort = new AbortController();
    const impatient = assert.rejects(bq.connect({ signal: abort.signal }), ConnectionError);
    const patient = bq.publish(URN, {});
    await clock.advance(0);
    abort.abort();
    await impatient;
    opening.open();
    await patient;
    assert.equal(transport.opens, 1);
  });
});

test("if open() rejects with a string, connect() and the disconnected event report an Error", async () => {
  const transport = new ScriptedTransport({ open: () => Promise.reject("no route to host") });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const outcome = assert.rejects(bq.connect(), (error) => {
      assert.ok(error instanceof Error, `connect() rejected with a value of type ${typeof error}`);
      assert.equal(error.message, "no route to host");
      return true;
    });
    await clock.advance(30_000);
    await outcome;
    assert.equal(seen.of("disconnected")[0]?.error?.message, "no route to host");
  });
});

test("a worker aborts an open() that hangs for 30 s, and connects on the next attempt", async () => {
  const signals: (AbortSignal | undefined)[] = [];
  const transport = new ScriptedTransport({
    open: (_context, signal) => {
      signals.push(signal);
      return signals.length === 1 ? hangForever() : undefined;
    },
  });
  await withClient({ transport, random: () => 0 }, async ({ bq, clock, seen }) => {
    const running = bq.run();
    await clock.advance(29_999);
    assert.equal(transport.opens, 1);
    assert.equal(signals[0]?.aborted, false);
    await clock.advance(1);
    assert.equal(signals[0]?.aborted, true);
    assert.match(seen.of("disconnected")[0]!.error!.message, /timed out$/);

    // The second attempt starts after a backoff of 100 ms.
    await clock.advance(100);
    assert.equal(transport.opens, 2);
    assert.equal(bq.health().connected, true);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("an open() that succeeds after its timeout connects the worker, even if the next fails fatally", async () => {
  const answering = latch();
  const refusal = new ConnectionError("open already", { fatal: true });
  const transport = new ScriptedTransport();
  transport.script.open = () =>
    transport.opens === 1 ? answering.opened : answering.opened.then(() => Promise.reject(refusal));
  await withClient({ transport, random: () => 0 }, async ({ bq, clock }) => {
    const running = bq.run();
    // The first attempt times out at 30 s, and the second starts after a backoff of 100 ms.
    await clock.advance(30_100);
    assert.equal(transport.opens, 2);
    answering.open();
    await clock.advance(0);
    assert.equal(bq.health().connected, true);
    assert.equal(bq.health().queues[0]?.state, "working");
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a disconnect and a reconnect are each emitted once, and health() shows them", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, seen }) => {
    await bq.connect();
    const { emit } = transport.context!;
    const error = new Error("reset by peer");
    emit({ type: "connected" });
    emit({ type: "disconnected", error });
    emit({ type: "disconnected" });
    assert.equal(bq.health().connected, false);
    emit({ type: "connected" });
    assert.equal(bq.health().connected, true);
    emit({ type: "warning", code: "foreignPrefix", message: "keys may go" });
    assert.deepEqual(seen.events, [
      { level: "info", type: "connected" },
      { level: "warn", type: "disconnected", error },
      { level: "info", type: "connected" },
      { level: "warn", type: "warning", code: "foreignPrefix", message: "keys may go" },
    ]);
  });
});

test("open() receives the client's clock and random(), and a source of random bytes", async () => {
  const transport = new ScriptedTransport();
  const draws = [0.25, 0.75];
  await withClient({ transport, random: () => draws.shift() ?? 0 }, async ({ bq, clock }) => {
    await bq.connect();
    const context = transport.context!;
    assert.equal(context.clock, clock);
    assert.deepEqual([context.random(), context.random()], [0.25, 0.75]);
    const firstBytes = context.bytes(16);
    const secondBytes = context.bytes(16);
    assert.equal(firstBytes.length, 16);
    assert.notDeepEqual(firstBytes, secondBytes);
  });
});

const URL_HINTS = [
  { url: "redis://localhost:6379/0", hint: /"@bq\/redis".*redis\(url\)/ },
  { url: "rediss://user:secret@host", hint: /"@bq\/redis"/ },
  { url: "amqps://host", hint: /"@bq\/rabbitmq".*rabbitmq\(url\)/ },
  { url: "kafka://a,b", hint: /"@bq\/kafka"/ },
  { url: "artemis+ssl://host", hint: /"@bq\/artemis"/ },
  { url: "wss://host", hint: /"@bq\/pulsar".*pulsar\(url\)/ },
  { url: "memory://", hint: /memory\(\)/ },
  { url: "http://host", hint: /must be a transport, not a string/ },
];

for (const { url, hint } of URL_HINTS) {
  test(`new BabelQueue() with ${url} as its transport throws a hint that has no password`, () => {
    const urlForms: unknown[] = [url];
    if (URL.canParse(url)) urlForms.push(new URL(url));
    if (!url.includes("secret")) urlForms.push(url.replace("://", "://user:secret@"));
    for (const urlForm of urlForms) {
      assert.throws(() => new BabelQueue(urlForm as never), {
        code: "invalid_option",
        message: hint,
      });
      assert.throws(
        () => new BabelQueue(urlForm as never),
        (error) => error instanceof Error && !error.message.includes("secret"),
      );
    }
  });
}

test("handle() throws with the code 'closed' after close()", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  await bq.close();
  assert.throws(() => bq.handle("urn:babel:late", () => {}), { code: "closed" });
});

test("one waiting caller reports a failed attempt, and the next takes over if it leaves", async () => {
  const transport = new ScriptedTransport({ open: refused });
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const oldest = new AbortController();
    const abandoned = assert.rejects(bq.publish(URN, {}, { signal: oldest.signal }));
    await clock.advance(0);
    const publishes = Promise.all(Array.from({ length: 20 }, () => bq.publish(URN, {})));
    await clock.advance(0);
    assert.equal(seen.of("disconnected").length, 1);

    oldest.abort();
    await abandoned;
    await clock.advance(1_000);
    assert.notEqual(seen.of("disconnected").length, 1);

    transport.script = {};
    await advanceUntilSettled(publishes, clock);
  });
});
