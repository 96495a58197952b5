/**
 * Runs the shared companion store tests on `HttpCompanionStore` (`transports/redis/http/store.ts`).
 * The _bridge_ is a local HTTP server that forwards commands to a real Redis.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { HttpCompanionStore } from "../../../transports/redis/http/store.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { withBridge } from "../../transports/redis/http_bridge.ts";
import { NEVER_ABORTED, type StoreBackend, testStore, timer } from "./store_suite.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

testStore("Redis over HTTP", () => {
  const opened = Promise.withResolvers<StoreBackend>();
  const closed = Promise.withResolvers<void>();
  const keyPrefix = crypto.randomUUID();
  // The bridge runs until its callback's promise resolves, which happens in `close()`.
  const serving: Promise<void> = withBridge(broker().port, ({ url, token }) => {
    opened.resolve({
      newStore: () => new HttpCompanionStore({ url, credentials: { token } }, keyPrefix),
      close(): Promise<void> {
        closed.resolve();
        return serving;
      },
    });
    return closed.promise;
  });
  serving.catch(opened.reject);
  return opened.promise;
}, { ignore });

test(
  "companion over HTTP: list() returns bytes that are not UTF-8, and the id 'OK', unchanged",
  () =>
    withBridge(broker().port, async ({ url, token }) => {
      const store = new HttpCompanionStore({ url, credentials: { token } }, crypto.randomUUID());
      const data = Uint8Array.from({ length: 256 }, (_, byte) => byte);
      const timers = [timer("OK", { queue: "é" }), timer("é😀", { queue: "é", data })];
      await store.put(timers, NEVER_ABORTED);
      assert.deepEqual(await store.list("é", { max: 10 }, NEVER_ABORTED), timers);
    }),
  { ignore },
);
