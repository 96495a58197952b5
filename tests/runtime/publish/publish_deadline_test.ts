/**
 * Tests the timeout and the abort signal of a publish (`runtime/publish/publish_deadline.ts`).
 *
 * Shortly before the timeout, or when the caller aborts, the client aborts the transport's signal.
 * The transport then has a _grace period_ of at most 1 s to report the outcome. Without a report, a
 * message that was sent is _uncertain_: the broker may or may not have it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, PublishUncertainError } from "@bq/core";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, latch, NOW_MS, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

/** Asserts that an error reports a message as definitely not sent. For `assert.rejects`. */
function assertNotSentError(error: unknown): boolean {
  assert.ok(error instanceof BabelQueueError, String(error));
  assert.ok(["connection", "publish_failed", "closed"].includes(error.code), error.code);
  return true;
}

test("a publish that times out while connecting rejects, and is not sent once the connection opens", async () => {
  const opening = latch();
  const transport = new ScriptedTransport({ open: () => opening.opened });
  await withClient({ transport }, async ({ bq, clock }) => {
    const rejection = assert.rejects(bq.publish(URN, {}, { timeoutMs: 500 }), assertNotSentError);
    await clock.advance(500);
    await rejection;
    opening.open();
    await clock.advance(60_000);
    assert.equal(transport.published.length, 0);

    // The next publish uses the connection that opened late.
    await bq.publish(URN, {});
    assert.equal(transport.opens, 1);
    assert.equal(transport.published.length, 1);
  });
});

test("a publish that was sent and is not confirmed in time is uncertain", async () => {
  const transport = new ScriptedTransport({ publish: () => hangForever() });
  await withClient({ transport }, async ({ bq, clock }) => {
    await bq.connect();
    for (const timeoutMs of [1, 500, 45_000]) {
      const startedAtMs = clock.now();
      const rejection = assert.rejects(bq.publish(URN, {}, { timeoutMs }), (error) => {
        assert.ok(error instanceof PublishUncertainError, String(error));
        assert.equal(
          error.message,
          `Cannot confirm a publish to 'shop': no confirmation within ${timeoutMs} ms`,
        );
        assert.equal(clock.now() - startedAtMs, timeoutMs);
        return true;
      });
      await clock.advance(timeoutMs);
      await rejection;
    }
  });
});

// The grace period is a tenth of the timeout, but at most 1 s.
const ABORT_TIMES = [
  { timeoutMs: 100, abortAtMs: 90 },
  { timeoutMs: 5_000, abortAtMs: 4_500 },
  { timeoutMs: 60_000, abortAtMs: 59_000 },
];

for (const { timeoutMs, abortAtMs } of ABORT_TIMES) {
  test(`with a timeout of ${timeoutMs} ms, the transport's signal aborts at ${abortAtMs} ms`, async () => {
    let signal: AbortSignal | undefined;
    const transport = new ScriptedTransport({
      publish: (_queue, _messages, transportSignal) => {
        signal = transportSignal;
        return hangForever();
      },
    });
    await withClient({ transport }, async ({ bq, clock }) => {
      const rejection = assert.rejects(bq.publish(URN, {}, { timeoutMs }), PublishUncertainError);
      await clock.advance(abortAtMs - 1);
      assert.equal(signal?.aborted, false);
      await clock.advance(1);
      assert.equal(signal?.aborted, true);
      await clock.advance(timeoutMs - abortAtMs);
      await rejection;
    });
  });
}

const LATE_ANSWERS = [
  { answer: { status: "confirmed" }, expected: "confirmed" },
  { answer: { status: "failed", error: new Error("never written") }, expected: "publish_failed" },
  {
    answer: { status: "uncertain", error: new Error("written, cut") },
    expected: "publish_uncertain",
  },
] as const;

for (const { answer, expected } of LATE_ANSWERS) {
  test(`if the transport answers '${answer.status}' within the grace period, the result is ${expected}`, async () => {
    const transport = new ScriptedTransport({
      publish: (_queue, _messages, signal) =>
        new Promise((resolve) =>
          signal!.addEventListener(
            "abort",
            () => void transport.context!.clock.sleep(900).then(() => resolve([answer])),
          )
        ),
    });
    await withClient({ transport }, async ({ bq, clock }) => {
      const outcome = bq.publish(URN, {}, { timeoutMs: 10_000 }).then(
        () => "confirmed",
        (error) => error.code,
      );
      assert.equal(await advanceUntilSettled(outcome, clock), expected);
    });
  });
}

test("if the transport rejects with its signal's reason, the publish is failed rather than uncertain", async () => {
  const transport = new ScriptedTransport({
    publish: (_queue, _messages, signal) =>
      new Promise((_, reject) => signal!.addEventListener("abort", () => reject(signal!.reason))),
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    const rejection = assert.rejects(bq.publish(URN, {}, { timeoutMs: 100 }), {
      code: "publish_failed",
    });
    await clock.advance(100);
    await rejection;
  });
});

test("a publish with an already aborted signal sends nothing, before or after connect()", async () => {
  const transport = new ScriptedTransport();
  const signal = AbortSignal.abort();
  await withClient({ transport }, async ({ bq, clock }) => {
    for (let round = 0; round < 2; round++) {
      await assert.rejects(bq.publish(URN, {}, { signal }), assertNotSentError);
      await assert.rejects(bq.publishRaw("shop", bytes("x"), { signal }), assertNotSentError);
      await assert.rejects(bq.publishMany([{ message: URN, data: {} }], { signal }), {
        name: "PublishManyError",
      });
      await bq.connect();
    }
    await clock.advance(60_000);
    assert.equal(transport.published.length, 0);
  });
});

test("a publish that is aborted while connecting rejects immediately, and sends nothing", async () => {
  const opening = latch();
  const transport = new ScriptedTransport({ open: () => opening.opened });
  await withClient({ transport }, async ({ bq, clock }) => {
    const abort = new AbortController();
    const rejection = assert.rejects(
      bq.publish(URN, {}, { signal: abort.signal }),
      assertNotSentError,
    );
    await clock.advance(5);
    abort.abort();
    await rejection;
    assert.equal(clock.now(), NOW_MS + 5);
    opening.open();
    await clock.advance(0);
    assert.equal(transport.published.length, 0);
  });
});

test("a publish that is aborted after the send is uncertain once the grace period is over", async () => {
  let transportSignal: AbortSignal | undefined;
  const transport = new ScriptedTransport({
    publish: (_queue, _messages, signal) => {
      transportSignal = signal;
      return hangForever();
    },
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    const abort = new AbortController();
    const rejection = assert.rejects(bq.publish(URN, {}, { signal: abort.signal }), {
      code: "publish_uncertain",
      message: "Cannot confirm a publish to 'shop': the publish was cancelled",
    });
    await clock.advance(5);
    assert.equal(transportSignal?.aborted, false);
    abort.abort();
    assert.equal(transportSignal?.aborted, true);
    await clock.advance(1_000);
    await rejection;
  });
});

test("the grace period after a caller's abort does not extend the timeout", async () => {
  const transport = new ScriptedTransport({ publish: () => hangForever() });
  await withClient({ transport }, async ({ bq, clock }) => {
    // The caller aborts just before, and just after, the client's own abort at 4,500 ms.
    for (const abortedAtMs of [4_400, 4_600]) {
      const startedAtMs = clock.now();
      const abort = new AbortController();
      const publishing = bq.publish(URN, {}, { timeoutMs: 5_000, signal: abort.signal });
      const rejection = assert.rejects(publishing, (error) => {
        assert.ok(error instanceof PublishUncertainError, String(error));
        const tookMs = clock.now() - startedAtMs;
        assert.equal(tookMs, 5_000, `with an abort at ${abortedAtMs} ms, it took ${tookMs} ms`);
        return true;
      });
      await clock.advance(abortedAtMs);
      abort.abort();
      await clock.advance(10_000);
      await rejection;
    }
  });
});

test("close() rejects a publish as uncertain if it is still unconfirmed after 5 s", async () => {
  const transport = new ScriptedTransport({ publish: () => hangForever() });
  await withClient({ transport }, async ({ bq, clock }) => {
    const rejection = assert.rejects(bq.publish(URN, {}), {
      code: "publish_uncertain",
      message:
        "Cannot confirm a publish to 'shop': the client was closed during the publish; await the publish before calling close()",
    });
    await clock.advance(0);
    await Promise.all([bq.close(), clock.advance(5_000)]);
    await rejection;
  });
});

test("a publish resolves if the transport confirms it while closing", async () => {
  const confirming = latch();
  const transport = new ScriptedTransport({
    publish: () => confirming.opened.then(() => [{ status: "confirmed" }]),
    close: () => {
      confirming.open();
      return Promise.resolve();
    },
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    const publishing = bq.publish(URN, {});
    await clock.advance(0);
    await Promise.all([bq.close(), clock.advance(5_000)]);
    assert.match(await publishing, /-/);
  });
});

test("a transport's rejection after the timeout is ignored", async () => {
  const rejecting = latch();
  const transport = new ScriptedTransport({
    publish: () => rejecting.opened.then(() => Promise.reject(new Error("too late"))),
  });
  await withClient({ transport }, async ({ bq, clock }) => {
    const rejection = assert.rejects(bq.publish(URN, {}, { timeoutMs: 1 }), PublishUncertainError);
    await clock.advance(1);
    await rejection;

    // An unhandled rejection would fail the test.
    rejecting.open();
    await clock.advance(0);
  });
});

/** Creates a signal that counts its listeners. */
function watchedSignal(): { readonly signal: AbortSignal; listenerCount: number } {
  const { signal } = new AbortController();
  const result = { signal, listenerCount: 0 };
  const { addEventListener, removeEventListener } = signal;
  signal.addEventListener = (...args: Parameters<typeof addEventListener>) => {
    result.listenerCount++;
    addEventListener.apply(signal, args);
  };
  signal.removeEventListener = (...args: Parameters<typeof removeEventListener>) => {
    result.listenerCount--;
    removeEventListener.apply(signal, args);
  };
  return result;
}

test("connecting, publishing and consuming leave no listener on the caller's signal, and no timer", async () => {
  const transport = new ScriptedTransport({
    publish: (queue) => queue === "bad" ? Promise.reject(new Error("full")) : undefined,
  });
  await withClient({ transport, deadLetter: true }, async ({ bq, clock }) => {
    const watched = watchedSignal();
    const { signal } = watched;
    await bq.connect({ signal });
    for (let n = 0; n < 5; n++) {
      await bq.publish(URN, {}, { signal });
      await bq.publishMany([{ message: URN, data: {} }], { signal });
      await bq.publishRaw("shop", bytes("x"), { signal });
      await assert.rejects(bq.publish(URN, {}, { queue: "bad", signal }));
      await advanceUntilSettled(bq.consume({ waitMs: 0, signal }), clock);
      const running = bq.run({ signal, forceSignal: signal });
      await clock.advance(0);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
    }
    assert.equal(watched.listenerCount, 0);
    await clock.advance(1_000);
    assert.equal(clock.pending, 0);
  });
});

test("a publish with an already aborted signal does not connect, and has the abort reason as its cause", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    const reason = new Error("the request is gone");
    const signal = AbortSignal.abort(reason);
    const expected = { code: "publish_failed", cause: reason };
    await assert.rejects(bq.publish(URN, {}, { signal }), expected);
    await assert.rejects(bq.publishRaw("shop", bytes("x"), { signal }), expected);
    assert.equal(transport.opens, 0);
  });
});
