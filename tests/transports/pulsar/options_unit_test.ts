/**
 * Tests option validation (`transports/pulsar/options.ts`), the failures of `open()` that need no
 * broker, and the classification of publish errors (`errors.ts`). Contract: P13, P19.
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

/** Has the methods that the option `client` requires. */
const client = { createProducer() {}, subscribe() {}, getPartitionsForTopic() {} };

const INVALID_OPTIONS: readonly { what: string; options: unknown; message: RegExp }[] = [
  {
    what: "a pulsar:// URL with a path",
    options: "pulsar://h:6650/public",
    message: /with no username, path or query/,
  },
  { what: "a URL with an empty second host", options: "ws://a:8080,", message: /option 'url'/ },
  {
    what: "'tokenIn' with a pulsar:// URL",
    options: { url: "pulsar://h:6650", tokenIn: "query" },
    message: /'tokenIn' together with a pulsar:\/\/ URL/,
  },
  {
    what: "'clientOptions.serviceUrl' with a pulsar:// URL",
    options: { url: "pulsar://h:6650", clientOptions: { serviceUrl: "x" } },
    message: /'url' already sets the address/,
  },
  {
    what: "an 'adminUrl' that is not HTTP",
    options: { adminUrl: "pulsar://h:6650" },
    message: /option 'adminUrl'/,
  },
  {
    what: "a ws:// URL with a path",
    options: "ws://h:8080/ws/v2",
    message: /with no username, path or query/,
  },
  {
    what: "a 'client' without createProducer()",
    options: { client: { ...client, createProducer: undefined } },
    message: /a Client from the pulsar-client package/,
  },
  {
    what: "'url' together with 'client'",
    options: { client, url: "ws://h:1" },
    message: /'url' together with 'client'/,
  },
  {
    what: "a string as 'credentials'",
    options: { credentials: "token" },
    message: /'credentials'/,
  },
  {
    what: "a number as 'clientOptions'",
    options: { clientOptions: 1 },
    message: /'clientOptions'/,
  },
  {
    what: "a 'receiverQueueSize' above 1,000",
    options: { receiverQueueSize: 1_001 },
    message: /at most 1000/,
  },
  {
    what: "the spelling 'Key_Shared' for 'subscriptionType'",
    options: { subscriptionType: "Key_Shared" },
    message: /KeyShared/,
  },
  { what: "a 'namespace' with a slash", options: { namespace: "a/b" }, message: /without a slash/ },
];

for (const { what, options, message } of INVALID_OPTIONS) {
  test(`pulsar() rejects ${what}, and names the problem`, () => {
    assert.throws(() => pulsar(options as PulsarOptions), { code: "invalid_option", message });
  });
}

const WEBSOCKET_TLS = { clientOptions: { tls: { ca: "pem" } } };
const NATIVE_TLS = { clientOptions: { tlsTrustCertsFilePath: "ca.pem" } };

/** Returns the warning about an ineffective TLS option, or `""` if there is none. */
function tlsWarningFor(options: PulsarOptions): string {
  return findTlsWarning(resolveOptions(options)) ?? "";
}

test("a TLS option with the default ws:// URL causes a warning that suggests wss://", () => {
  assert.match(tlsWarningFor(WEBSOCKET_TLS), /'clientOptions.tls'.*wss:/);
});

test("a TLS option with a pulsar:// URL causes a warning that suggests pulsar+ssl://", () => {
  assert.match(tlsWarningFor({ url: "pulsar://h:6650", ...NATIVE_TLS }), /pulsar\+ssl:/);
});

const CONSISTENT_TLS_OPTIONS: readonly { what: string; options: PulsarOptions }[] = [
  { what: "with a pulsar+ssl:// URL", options: { url: "pulsar+ssl://h:6651", ...NATIVE_TLS } },
  { what: "with a wss:// URL", options: { url: "wss://h:8443", ...WEBSOCKET_TLS } },
  { what: "with an HTTPS 'adminUrl'", options: { adminUrl: "https://h:8443", ...WEBSOCKET_TLS } },
  { what: "that is false", options: { clientOptions: { tls: false } } },
];

for (const { what, options } of CONSISTENT_TLS_OPTIONS) {
  test(`a TLS option ${what} causes no warning`, () => {
    assert.equal(tlsWarningFor(options), "");
  });
}

for (const url of ["pulsar://127.0.0.1:1", "pulsar+ssl://127.0.0.1:1,127.0.0.1:2"]) {
  test(`without pulsar-client, opening ${url} is a fatal error that suggests npm install or ws://`, async () => {
    const transport = pulsar(url);
    // With the native client, `size()` needs an explicit `adminUrl`.
    assert.equal(transport.capabilities.size, false);
    await assert.rejects(transport.open(context()), {
      fatal: true,
      message: /npm install pulsar-client@1\.17.*ws:\/\/host:8080/,
    });
  });
}

const UNUSABLE_CREDENTIALS = [
  { what: "a username", credentials: { username: "u", password: "secret" } },
  { what: "a line break inside the token", credentials: { password: "secret\nx" } },
] as const;

for (const { what, credentials } of UNUSABLE_CREDENTIALS) {
  test(`credentials with ${what} cause a fatal error that does not reveal the password`, async () => {
    await assert.rejects(pulsar({ credentials }).open(context()), {
      fatal: true,
      message: /^(?!.*secret).*for Pulsar, 'password' must be a token/s,
    });
  });
}

test("open() rejects when its signal aborts, even if the 'credentials' function hangs", async () => {
  const stop = new AbortController();
  const opening = pulsar({ credentials: () => new Promise(() => {}) }).open(context(), stop);
  stop.abort();
  await assert.rejects(opening, { code: "connection", fatal: false });
});

const PUBLISH_ERRORS = [
  { error: "TimeOut", status: "uncertain" },
  { error: "TopicTerminated", status: "failed" },
  // The client can get these errors while it reconnects. It then reports them for every
  // unconfirmed message, although the broker may have stored some of those messages.
  { error: "AuthorizationError", status: "uncertain" },
  { error: "ProducerBlockedQuotaExceededException", status: "uncertain" },
  { error: "TopicNotFound", status: "uncertain" },
];

for (const { error, status } of PUBLISH_ERRORS) {
  test(`a publish that gets the error ${error} has the status '${status}'`, () => {
    assert.equal(publishFailure("publish", `Failed to send message: ${error}`).status, status);
  });
}
