/**
 * Tests `inject()` (`features/testing/inject.ts`), which publishes a raw body to a queue.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { inject } from "@bq/core/testing";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

test("inject() publishes bytes and text unchanged, through a client or a transport", async () => {
  const transport = memory();
  const bq = new BabelQueue(transport);
  const bytes = Uint8Array.of(0xff, 0x00, 0x7b);
  await inject(bq, "shop", bytes, { headers: { tenant: "7", empty: "" } });
  await inject(transport, "shop", "größe", { delayMs: 60_000 });
  const [viaClient, viaTransport] = await Array.fromAsync(transport.peek("shop"));
  assert.deepEqual(viaClient!.body, bytes);
  // The header with an empty value is dropped.
  assert.deepEqual({ ...viaClient!.headers }, { tenant: "7" });
  assert.equal(viaClient!.state, "ready");
  assert.equal(text(viaTransport!.body), "größe");
  assert.equal(viaTransport!.state, "delayed");
  await bq.close();
});

test("inject() rejects if the transport is not open", async () => {
  await assert.rejects(inject(memory(), "shop", "body"), { code: "closed" });
});

async function openTransport() {
  const transport = memory();
  await transport.open({
    clock: systemClock,
    random: () => 0,
    bytes: (length) => new Uint8Array(length),
    emit: () => {},
  });
  return transport;
}

test("inject() rejects with the transport's error if the publish fails", async () => {
  const transport = await openTransport();
  const refusal = new Error("the broker is full");
  transport.publish = () => Promise.resolve([{ status: "failed", error: refusal }]);
  await assert.rejects(inject(transport, "shop", "body"), refusal);
});

test("inject() rejects if the transport returns no outcome", async () => {
  const transport = await openTransport();
  transport.publish = () => Promise.resolve([]);
  await assert.rejects(inject(transport, "shop", "body"), /no outcome/);
});

test("inject() copies the headers, so later changes by the caller do not affect the message", async () => {
  const transport = memory();
  const bq = new BabelQueue(transport);
  await bq.connect();
  const headers: Record<string, string> = { tenant: "7" };
  await inject(transport, "shop", "{}", { headers });
  headers["tenant"] = "8";
  headers["more"] = "9";
  const [queued] = await Array.fromAsync(transport.peek("shop"));
  assert.deepEqual({ ...queued!.headers }, { tenant: "7" });
  await bq.close();
});
