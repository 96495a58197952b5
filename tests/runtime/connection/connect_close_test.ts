/**
 * Tests `close()` on a client that has not connected yet (`runtime/connection/connection.ts`).
 *
 * `open()` is the transport's method, which the client calls for each attempt to connect.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, ConnectionError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, NOW_MS, URN, withClient } from "../../fixtures/client.ts";
import { hangForever, ScriptedTransport } from "../scripted.ts";

for (const reaction of ["obeys", "ignores"]) {
  test(`close() settles every call that waits to connect, if open() ${reaction} its signal`, async () => {
    let signal: AbortSignal | undefined;
    const transport = new ScriptedTransport({
      open: (_context, callSignal) => {
        signal = callSignal;
        if (reaction === "ignores") return hangForever();
        return new Promise((_, reject) =>
          callSignal!.addEventListener("abort", () => reject(new Error("aborted")))
        );
      },
    });
    await withClient({ transport, shutdownTimeoutMs: 2_000 }, async ({ bq, clock }) => {
      const closed = { name: "BabelQueueError", code: "closed" };
      const waiting = Promise.all([
        assert.rejects(bq.connect(), closed),
        assert.rejects(bq.publish(URN, {}), closed),
        bq.run(),
      ]);
      await clock.advance(0);
      const closing = bq.close();
      // The pending publish gets half of the handlers' time, which is nine tenths of 2 s.
      await clock.advance(900);
      assert.equal(signal?.aborted, true);
      await waiting;
      await advanceUntilSettled(closing, clock);
      assert.ok(clock.now() <= NOW_MS + 2_000, `close() took ${clock.now() - NOW_MS} ms`);
      assert.equal(transport.published.length, 0);
    });
  });
}

for (const result of ["succeeds", "fails"]) {
  test(`close() waits for a pending open() that ${result}, and the client stays disconnected`, async () => {
    const transport = new ScriptedTransport();
    transport.script.open = async ({ clock }) => {
      // This call ignores its signal, so it is still running when the client closes.
      await clock.sleep(500);
      transport.log.push("opened");
      if (result === "fails") throw new Error("refused");
    };
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      const outcome = assert.rejects(bq.connect(), { code: "closed" });
      await clock.advance(100);
      const closing = bq.close();
      // `open()` finishes at 500 ms, which is 400 ms from now.
      await clock.advance(399);
      assert.deepEqual(transport.log, []);
      await clock.advance(1);
      await Promise.all([closing, outcome]);
      assert.deepEqual(transport.log, ["opened", "close"]);
      assert.equal(bq.health().connected, false);
      assert.equal(seen.of("connected").length, 0);
    });
  });
}

test("close() closes the transport within shutdownTimeoutMs if open() hangs", async () => {
  let signal: AbortSignal | undefined;
  const transport = new ScriptedTransport({
    open: () => hangForever(),
    close: (callSignal) => {
      signal = callSignal;
      return undefined;
    },
  });
  await withClient({ transport, shutdownTimeoutMs: 2_000 }, async ({ bq, clock }) => {
    const outcome = assert.rejects(bq.connect(), { code: "closed" });
    await clock.advance(0);
    const closing = bq.close();
    await clock.advance(1_999);
    await Promise.all([closing, outcome]);
    assert.deepEqual(transport.log, ["close"]);
    assert.equal(signal?.aborted, true);
  });
});

test("close() immediately rejects a connect() that is in backoff", async () => {
  const refused = (): Promise<never> => Promise.reject(new ConnectionError("refused"));
  const transport = new ScriptedTransport({ open: refused });
  await withClient({ transport }, async ({ bq, clock }) => {
    const connecting = assert.rejects(bq.connect(), { code: "closed" });
    await clock.advance(0);
    await bq.close();
    await connecting;
    assert.equal(clock.now(), NOW_MS);
  });
});

test("after close(), calls to connect, publish or consume reject with the code 'closed'", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await bq.close();
    const assertClosedError = (error: unknown): boolean => {
      assert.ok(error instanceof BabelQueueError, String(error));
      assert.equal(error.code, "closed");
      assert.match(error.message, /closed$/);
      return true;
    };
    await assert.rejects(bq.connect(), assertClosedError);
    await assert.rejects(bq.publish(URN, {}), assertClosedError);
    await assert.rejects(bq.publishRaw("shop", new Uint8Array()), assertClosedError);
    await assert.rejects(bq.run(), assertClosedError);
    await assert.rejects(bq.consume(), assertClosedError);
    await assert.rejects(bq.publishMany([{ message: URN, data: {} }]), { code: "closed" });
    assert.equal(transport.opens, 0);
    assert.deepEqual(transport.log, ["close"]);
  });
});
