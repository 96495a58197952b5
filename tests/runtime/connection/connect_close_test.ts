/**
 * Tests `close()` while the client connects.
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

test("close() ends every wait for the connection, even for an open that ignores its signal", async () => {
  for (const ignores of [false, true]) {
    let signal: AbortSignal | undefined;
    const transport = new ScriptedTransport({
      open: (_context, given) => {
        signal = given;
        if (ignores) return hangForever();
        return new Promise((_, reject) =>
          given!.addEventListener("abort", () => reject(new Error("aborted")))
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
      // The publish gets half of the time.
      await clock.advance(900);
      assert.equal(signal?.aborted, true);
      await waiting;
      await advanceUntilSettled(closing, clock);
      assert.ok(clock.now() <= NOW_MS + 2_000);
      assert.equal(transport.published.length, 0);
    });
  }
});

test("an open that is under way ends before the transport is closed, and counts no more", async () => {
  for (const succeeds of [true, false]) {
    const transport = new ScriptedTransport();
    transport.script.open = async ({ clock }) => {
      // It ignores its signal, so it still runs when the client closes.
      await clock.sleep(500);
      transport.log.push("opened");
      if (!succeeds) throw new Error("refused");
    };
    await withClient({ transport }, async ({ bq, clock, seen }) => {
      const outcome = assert.rejects(bq.connect(), { code: "closed" });
      await clock.advance(100);
      const closing = bq.close();
      await clock.advance(399);
      assert.deepEqual(transport.log, []);
      await clock.advance(1);
      await Promise.all([closing, outcome]);
      assert.deepEqual(transport.log, ["opened", "close"]);
      assert.equal(bq.health().connected, false);
      assert.equal(seen.of("connected").length, 0);
    });
  }
});

test("a transport whose open never ends is still closed by the deadline", async () => {
  let signal: AbortSignal | undefined;
  const transport = new ScriptedTransport({
    open: () => hangForever(),
    close: (given) => (signal = given, undefined),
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

test("close() ends the wait between two tries", async () => {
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

test("a client that is closed refuses every call by name", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq }) => {
    await bq.close();
    const closed = (error: unknown): boolean => {
      assert.ok(error instanceof BabelQueueError);
      assert.deepEqual([error.code, /closed$/.test(error.message)], ["closed", true]);
      return true;
    };
    await assert.rejects(bq.connect(), closed);
    await assert.rejects(bq.publish(URN, {}), closed);
    await assert.rejects(bq.publishRaw("shop", new Uint8Array()), closed);
    await assert.rejects(bq.run(), closed);
    await assert.rejects(bq.consume(), closed);
    await assert.rejects(bq.publishMany([{ message: URN, data: {} }]), { code: "closed" });
    assert.deepEqual([transport.opens, transport.log], [0, ["close"]]);
  });
});
