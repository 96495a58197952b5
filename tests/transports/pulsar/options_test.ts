/**
 * Options and errors that need no broker. Contract: P13, P19.
 *
 * @module
 */

import assert from "node:assert/strict";
import { pulsar, type PulsarOptions } from "@bq/pulsar";
import { publishFailure } from "../../../transports/pulsar/errors.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

test("pulsar() refuses a bad option and names it", () => {
  const client = { createProducer() {}, subscribe() {}, getPartitionsForTopic() {} };
  const rows: readonly (readonly [unknown, RegExp])[] = [
    ["pulsar://h:6650", /option 'client' takes a native client/],
    ["ws://h:8080/ws/v2", /ends with the port/],
    [{ client: { ...client, createProducer: undefined } }, /a client of pulsar-client/],
    [{ client, url: "ws://h:1" }, /'url' beside 'client'/],
    [{ credentials: "token" }, /'credentials'/],
    [{ clientOptions: 1 }, /'clientOptions'/],
    [{ receiverQueueSize: 1_001 }, /at most 1000/],
    [{ subscriptionType: "Key_Shared" }, /KeyShared/],
    [{ namespace: "a/b" }, /without a slash/],
  ];
  for (const [options, message] of rows) {
    assert.throws(() => pulsar(options as PulsarOptions), { code: "invalid_option", message });
  }
});

test("unusable credentials are fatal, and the error does not contain them", async () => {
  for (const credentials of [{ username: "u", password: "secret" }, { password: "secret\nx" }]) {
    await assert.rejects(pulsar({ credentials }).open(context()), {
      fatal: true,
      message: /^(?!.*secret).*Pulsar takes a token/s,
    });
  }
});

test("a 'credentials' function that never answers ends with the signal of open()", async () => {
  const stop = new AbortController();
  const opening = pulsar({ credentials: () => new Promise(() => {}) }).open(context(), stop);
  stop.abort();
  await assert.rejects(opening, { code: "connection", fatal: false });
});

test("a publish that timed out is uncertain, and a refused one has failed", () => {
  const status = (text: string): string => publishFailure("publish", text).status;
  assert.equal(status("Failed to send message: TimeOut"), "uncertain");
  assert.equal(status("Failed to send message: TopicTerminated"), "failed");
});
