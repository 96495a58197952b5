/**
 * Options and errors that need no broker. Contract: P13, P19.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { pulsar, type PulsarOptions } from "@bq/pulsar";
import { publishFailure } from "../../../transports/pulsar/errors.ts";
import { findTlsWarning, resolveOptions } from "../../../transports/pulsar/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

test("pulsar() refuses a bad option and names it", () => {
  const client = { createProducer() {}, subscribe() {}, getPartitionsForTopic() {} };
  const rows: readonly (readonly [unknown, RegExp])[] = [
    ["pulsar://h:6650/public", /with no username, path or query/],
    ["ws://a:8080,", /option 'url'/],
    [{ url: "pulsar://h:6650", tokenIn: "query" }, /'tokenIn' together with a pulsar:\/\/ URL/],
    [
      { url: "pulsar://h:6650", clientOptions: { serviceUrl: "x" } },
      /'url' already sets the address/,
    ],
    [{ adminUrl: "pulsar://h:6650" }, /option 'adminUrl'/],
    ["ws://h:8080/ws/v2", /with no username, path or query/],
    [
      { client: { ...client, createProducer: undefined } },
      /a Client from the pulsar-client package/,
    ],
    [{ client, url: "ws://h:1" }, /'url' together with 'client'/],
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

test("an option of TLS gets a warning only where no URL has TLS", () => {
  const warningOf = (options: PulsarOptions) => findTlsWarning(resolveOptions(options)) ?? "";
  const clientOptions = { tls: { ca: "pem" } };
  assert.match(warningOf({ clientOptions }), /'clientOptions.tls'.*wss:/);
  const native = { clientOptions: { tlsTrustCertsFilePath: "ca.pem" } };
  assert.match(warningOf({ url: "pulsar://h:6650", ...native }), /pulsar\+ssl:/);
  assert.equal(warningOf({ url: "pulsar+ssl://h:6651", ...native }), "");
  assert.equal(warningOf({ url: "wss://h:8443", clientOptions }), "");
  assert.equal(warningOf({ adminUrl: "https://h:8443", clientOptions }), "");
  assert.equal(warningOf({ clientOptions: { tls: false } }), "");
});

test("a pulsar:// URL without its package is fatal, and names the command and the WebSocket service", async () => {
  for (const url of ["pulsar://127.0.0.1:1", "pulsar+ssl://127.0.0.1:1,127.0.0.1:2"]) {
    const transport = pulsar(url);
    assert.equal(transport.capabilities.size, false);
    await assert.rejects(transport.open(context()), {
      fatal: true,
      message: /npm install pulsar-client@1\.17.*ws:\/\/host:8080/,
    });
  }
});

test("unusable credentials are fatal, and the error does not contain them", async () => {
  for (const credentials of [{ username: "u", password: "secret" }, { password: "secret\nx" }]) {
    await assert.rejects(pulsar({ credentials }).open(context()), {
      fatal: true,
      message: /^(?!.*secret).*for Pulsar, 'password' must be a token/s,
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
  for (
    const afterReconnect of [
      "AuthorizationError",
      "ProducerBlockedQuotaExceededException",
      "TopicNotFound",
    ]
  ) {
    assert.equal(status(`Failed to send message: ${afterReconnect}`), "uncertain");
  }
});
