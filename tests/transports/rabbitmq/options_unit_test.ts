/**
 * Tests the validation and defaults of the options of `rabbitmq()`
 * (`transports/rabbitmq/options.ts`), and the socket and delay settings that follow from them.
 *
 * A _delay queue_ holds messages for one fixed delay. A delay is `native` if the broker applies it,
 * and `local` if the message waits in the worker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import amqp from "amqplib";
import { BabelQueueError } from "@bq/core";
import { rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import { rabbitmqPolicy, type RabbitmqPolicyOptions } from "../../../transports/rabbitmq/policy.ts";
import { dial } from "../../../transports/rabbitmq/connection.ts";
import { describeIgnoredTls, resolveOptions } from "../../../transports/rabbitmq/options.ts";
import {
  delayQueueOf,
  DELAYS_MS,
  quorumDelayQueueOf,
  roundUpDelay,
} from "../../../transports/rabbitmq/publishing/delays.ts";
import { test } from "../../fixtures/harness.ts";
import type { SocketOptions } from "amqplib";

/** A stub that passes the validation of the `client` option. */
const connection = {
  on: () => {},
  removeListener: () => {},
  createChannel: () => Promise.reject(new Error("none")),
  createConfirmChannel: () => Promise.reject(new Error("none")),
  close: () => Promise.resolve(),
};

const HOST_AND_PORT_ONLY = /'url': .* may differ only in host and port$/;

const INVALID_OPTIONS: readonly { what: string; options: unknown; message: RegExp }[] = [
  {
    what: "a URL without a scheme",
    options: { url: "localhost:5672" },
    message: /'url'.*amqp:\/\//,
  },
  { what: "another broker's scheme", options: { url: "artemis://localhost" }, message: /'url'/ },
  { what: "a malformed URL", options: "amqp//user:secret@host", message: /'url'/ },
  {
    what: "an unknown delay mode in the URL",
    options: { url: "amqp://h?delay=never" },
    message: /'delay' to 'never'/,
  },
  { what: "an empty list of URLs", options: [], message: /'url': the list of URLs is empty/ },
  { what: "a number among the URLs", options: { url: ["amqp://a", 7] }, message: /'url' to 7/ },
  {
    what: "an empty host in a list",
    options: "amqp://a,,b",
    message: /'url': the list of hosts has an empty entry/,
  },
  {
    what: "URLs with different schemes",
    options: ["amqp://a", "amqps://b"],
    message: HOST_AND_PORT_ONLY,
  },
  {
    what: "URLs with different logins",
    options: ["amqp://a", "amqp://user:secret@b"],
    message: HOST_AND_PORT_ONLY,
  },
  {
    what: "URLs with different virtual hosts",
    options: ["amqp://a", "amqp://b/shop"],
    message: HOST_AND_PORT_ONLY,
  },
  {
    what: "URLs with different queries",
    options: ["amqp://a", "amqp://b?heartbeat=5"],
    message: HOST_AND_PORT_ONLY,
  },
  { what: "an empty object as client", options: { client: {} }, message: /'client'.*amqplib/ },
  { what: "a null client", options: { client: null }, message: /'client'/ },
  {
    what: "url together with client",
    options: { url: "amqp://h", client: connection },
    message: /'url' and 'client' together/,
  },
  {
    what: "heartbeatMs together with client",
    options: { heartbeatMs: 1_000, client: connection },
    message: /'heartbeatMs' and 'client'/,
  },
  {
    what: "clientOptions together with client",
    options: { clientOptions: {}, client: connection },
    message: /'clientOptions' and 'client'/,
  },
  { what: "numeric clientOptions", options: { clientOptions: 7 }, message: /'clientOptions' to 7/ },
  {
    what: "a heartbeatMs that is not whole seconds",
    options: { heartbeatMs: 1_500 },
    message: /'heartbeatMs' to 1500.*whole seconds/,
  },
  { what: "a negative heartbeatMs", options: { heartbeatMs: -1 }, message: /'heartbeatMs' to -1/ },
  {
    what: "a heartbeatMs above AMQP's maximum of 65,535 s",
    options: { heartbeatMs: 65_536_000 },
    message: /'heartbeatMs' to 65536000/,
  },
  {
    what: "a connectTimeoutMs of 0",
    options: { connectTimeoutMs: 0 },
    message: /'connectTimeoutMs' to 0/,
  },
  {
    what: "a maxUnconfirmed of 0",
    options: { maxUnconfirmed: 0 },
    message: /'maxUnconfirmed' to 0/,
  },
  {
    what: "an unknown receive mode",
    options: { receive: "push" },
    message: /'receive' to 'push'.*consume, get/,
  },
  {
    what: "a pollIntervalMs of 0",
    options: { pollIntervalMs: 0 },
    message: /'pollIntervalMs' to 0/,
  },
  {
    what: "a boolean as queues",
    options: { queues: true },
    message: /'queues' to true.*declare, passive, leave/,
  },
  { what: "an array as arguments", options: { arguments: [] }, message: /'arguments'/ },
  {
    what: "arguments together with queues: 'passive'",
    options: { queues: "passive", arguments: {} },
    message: /'arguments' with 'queues: "passive"'/,
  },
  {
    what: "a bigint in arguments",
    options: { arguments: { "x-max-length": 10n } },
    message: /'arguments\.x-max-length' to 10.*a string, a number or a boolean/,
  },
  {
    what: "NaN in arguments",
    options: { arguments: { a: NaN } },
    message: /'arguments\.a' to NaN/,
  },
  {
    what: "a non-numeric heartbeat in the URL",
    options: "amqp://h?heartbeat=abc",
    message: /'url heartbeat' to 'abc'.*a whole number/,
  },
  {
    what: "an empty delay.exchange",
    options: { delay: { exchange: "" } },
    message: /'delay\.exchange' to ''/,
  },
  {
    what: "an unknown delay mode",
    options: { delay: "yes" },
    message: /'delay' to 'yes'.*'queues', or \{ exchange \}/,
  },
  { what: "an empty object as delay", options: { delay: {} }, message: /'delay' to an object/ },
  {
    what: "delay: 'queues' together with queues: 'leave'",
    options: { queues: "leave", delay: "queues" },
    message: /'delay: "queues"' with 'queues: "leave"'/,
  },
  {
    what: "an unknown option",
    options: { prefetch: 10 },
    message: /'prefetch': unknown option; valid options are url, client/,
  },
  { what: "null options", options: null, message: /options/ },
];

for (const { what, options, message } of INVALID_OPTIONS) {
  test(`rabbitmq() throws a descriptive invalid_option error for ${what}`, () => {
    assert.throws(() => rabbitmq(options as RabbitmqOptions), (error: unknown) => {
      assert.ok(error instanceof BabelQueueError, `rabbitmq() threw ${error}`);
      assert.equal(error.code, "invalid_option");
      assert.match(error.message, message);
      return true;
    });
  });
}

test("the error for a malformed URL does not reveal its password", () => {
  assert.throws(() => rabbitmq("amqp//user:secret@host"), (error: Error) => {
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
});

const NODE_URLS = ["amqp://u:p%2C@a/shop", "amqp://u:p%2C@[::1]:5673/shop"];

for (
  const { form, url } of [
    { form: "one URL with two hosts", url: "amqp://u:p%2C@a,[::1]:5673/shop" },
    { form: "an array of URLs", url: NODE_URLS },
    { form: "comma-separated URLs", url: NODE_URLS.join(",") },
  ]
) {
  test(`resolveOptions() reads a cluster's nodes, password and virtual host from ${form}`, () => {
    const { hosts, password, path } = resolveOptions({ url }).url;
    assert.deepEqual(hosts, [{ host: "a", port: undefined }, { host: "::1", port: 5673 }]);
    assert.equal(password, "p,");
    assert.equal(path, "shop");
  });
}

test("Q15 resolveOptions() fills in the contract's defaults", () => {
  assert.deepEqual(resolveOptions({}), {
    url: {
      scheme: "amqp",
      username: "guest",
      password: "guest",
      hosts: [{ host: "localhost", port: 5672 }],
      path: undefined,
      query: new Map(),
    },
    client: undefined,
    credentials: undefined,
    clientOptions: {},
    heartbeatMs: 20_000,
    connectTimeoutMs: 10_000,
    management: undefined,
    maxUnconfirmed: 1_000,
    receive: "consume",
    pollIntervalMs: 1_000,
    declare: undefined,
    delayExchange: undefined,
    delayQueues: false,
  });
});

test("dial() passes 'clientOptions' to amqplib, but always turns noDelay on", async () => {
  const { signal } = new AbortController();
  // The timeout is the default `connectTimeoutMs`.
  const enforcedOptions = { noDelay: true, signal, timeout: 10_000 };
  const { connect } = amqp;
  const passedOptions: unknown[] = [];
  Object.assign(amqp, {
    connect: (_: string, options: unknown) => {
      passedOptions.push(options);
      return Promise.reject(new Error("nothing is dialled here"));
    },
  });
  try {
    for (const clientOptions of [{}, { noDelay: false, keepAlive: false, servername: "inside" }]) {
      await assert.rejects(
        dial(resolveOptions({ clientOptions }), { hostname: "127.0.0.1", port: 1 }, signal),
        /nothing is dialled/,
      );
    }
  } finally {
    Object.assign(amqp, { connect });
  }
  assert.deepEqual(passedOptions, [
    { keepAlive: true, ...enforcedOptions },
    { keepAlive: false, servername: "inside", ...enforcedOptions },
  ]);
});

for (
  const { options, kind } of [
    { options: {}, kind: "none" },
    { options: { delay: "queues" }, kind: "native" },
    { options: { delay: { exchange: "delayed" } }, kind: "native" },
  ] as const
) {
  test(`capabilities.publishDelay is '${kind}' with the options ${JSON.stringify(options)}`, () => {
    assert.equal(rabbitmq(options).capabilities.publishDelay.kind, kind);
  });
}

for (
  const { options, kind } of [
    { options: {}, kind: "native" },
    { options: { queues: "passive" }, kind: "native" },
    { options: { queues: "leave" }, kind: "local" },
    { options: { queues: "leave", delay: { exchange: "delayed" } }, kind: "native" },
  ] as const
) {
  test(`policy.retryDelay is '${kind}' with the options ${JSON.stringify(options)}`, () => {
    assert.equal(rabbitmq(options).policy.retryDelay.kind, kind);
  });
}

// A delay is rounded up to the next one that has a delay queue.
for (
  const { requestedMs, roundedMs } of [
    { requestedMs: 0, roundedMs: 0 },
    { requestedMs: -5, roundedMs: 0 },
    { requestedMs: NaN, roundedMs: 0 },
    { requestedMs: 0.1, roundedMs: 1_000 },
    { requestedMs: 1_000, roundedMs: 1_000 },
    { requestedMs: 1_001, roundedMs: 2_000 },
    { requestedMs: 6_000, roundedMs: 10_000 },
    { requestedMs: 31_000, roundedMs: 60_000 },
    { requestedMs: 1_800_001, roundedMs: 3_600_000 },
    // The longest delay is 30 days.
    { requestedMs: 2_592_000_000, roundedMs: 2_592_000_000 },
    { requestedMs: Infinity, roundedMs: 2_592_000_000 },
  ]
) {
  test(`roundUpDelay() turns ${requestedMs} ms into ${roundedMs} ms`, () => {
    assert.equal(roundUpDelay(requestedMs), roundedMs);
  });
}

test("DELAYS_MS is in ascending order", () => {
  assert.deepEqual(DELAYS_MS, DELAYS_MS.toSorted((left, right) => left - right));
});

test("a delay queue's name ends in its delay, with two leading zeros for a quorum queue", () => {
  assert.equal(delayQueueOf("orders", 5_000), "orders.delay.5000");
  assert.equal(quorumDelayQueueOf("orders", 5_000), "orders.delay.005000");
});

/** Returns how long the policy says a retry really waits, or undefined if it does not say. */
function reportedWaitMs(
  requestedMs: number,
  options: RabbitmqPolicyOptions = {},
): number | undefined {
  const { retryDelay } = rabbitmqPolicy(options);
  return retryDelay.kind === "native" ? retryDelay.waitsMs?.(requestedMs) : undefined;
}

for (
  const { requestedMs, roundedMs } of [
    { requestedMs: 0, roundedMs: 0 },
    { requestedMs: 1, roundedMs: 1_000 },
    { requestedMs: 1_500, roundedMs: 2_000 },
    { requestedMs: 2_000, roundedMs: 2_000 },
    { requestedMs: 61_000, roundedMs: 120_000 },
  ]
) {
  test(`rabbitmqPolicy() reports that a retry delay of ${requestedMs} ms takes ${roundedMs} ms`, () => {
    assert.equal(reportedWaitMs(requestedMs), roundedMs);
  });
}

test("rabbitmqPolicy() reports no rounded delay if retries do not use delay queues", () => {
  assert.equal(reportedWaitMs(1_500, { delayExchange: true }), undefined);
  assert.equal(reportedWaitMs(1_500, { brokerDelays: false }), undefined);
});

test("'clientOptions' takes the option type of amqplib, and a wrong name does not compile", () => {
  const clientOptions: SocketOptions = { servername: "broker", keepAlive: false };
  assert.deepEqual(resolveOptions({ clientOptions }).clientOptions, clientOptions);
  // @ts-expect-error The name is `servername`.
  rabbitmq({ clientOptions: { serverName: "broker" } });
});

function tlsMistakeFor(options: object): string | undefined {
  return describeIgnoredTls(resolveOptions(options));
}

for (const key of ["ca", "cert", "key", "pfx", "servername", "tls"]) {
  const clientOptions = { [key]: "given" };

  test(`clientOptions.${key} is a mistake with the default amqp:// URL`, () => {
    const warning = tlsMistakeFor({ clientOptions });
    assert.ok(warning?.includes(`'clientOptions.${key}'`), `the warning is: ${warning}`);
  });

  test(`clientOptions.${key} is no mistake with an amqps:// URL`, () => {
    assert.equal(tlsMistakeFor({ url: "amqps://localhost", clientOptions }), undefined);
  });

  test(`an empty clientOptions.${key} is no mistake`, () => {
    for (const empty of [undefined, null, false, "", []]) {
      const warning = tlsMistakeFor({ clientOptions: { [key]: empty, keepAlive: true } });
      assert.equal(warning, undefined, `${JSON.stringify(empty)} caused the warning: ${warning}`);
    }
  });
}
