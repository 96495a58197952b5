/**
 * The options of `rabbitmq()`: checks, defaults and refusals, without a broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import amqp from "amqplib";
import { BabelQueueError } from "@bq/core";
import {
  delayQueueOf,
  DELAYS_MS,
  quorumDelayQueueOf,
  rabbitmq,
  type RabbitmqOptions,
  rabbitmqPolicy,
  type RabbitmqPolicyOptions,
} from "@bq/rabbitmq";
import { dial } from "../../../transports/rabbitmq/connection.ts";
import { ignoredTlsWarning, resolveOptions } from "../../../transports/rabbitmq/options.ts";
import { roundUpDelay } from "../../../transports/rabbitmq/publishing/delays.ts";
import { test } from "../../fixtures/harness.ts";
import type { SocketOptions } from "amqplib";

function refused(options: unknown, message: RegExp): void {
  assert.throws(() => rabbitmq(options as RabbitmqOptions), (error: unknown) => {
    assert.ok(error instanceof BabelQueueError);
    assert.equal(error.code, "invalid_option");
    assert.match(error.message, message);
    return true;
  });
}

const connection = {
  on: () => {},
  removeListener: () => {},
  createChannel: () => Promise.reject(new Error("none")),
  createConfirmChannel: () => Promise.reject(new Error("none")),
  close: () => Promise.resolve(),
};

test("rabbitmq() refuses what cannot be, naming option, value and bound", () => {
  refused({ url: "localhost:5672" }, /'url'.*amqp:\/\//);
  refused({ url: "artemis://localhost" }, /'url'/);
  refused("amqp//user:secret@host", /'url'/);
  refused({ url: "amqp://h?delay=never" }, /'delay' to 'never'/);
  refused([], /'url': the list of URLs is empty/);
  refused({ url: ["amqp://a", 7] }, /'url' to 7/);
  refused("amqp://a,,b", /'url': the list of hosts has an empty entry/);
  for (
    const other of ["amqps://b", "amqp://user:secret@b", "amqp://b/shop", "amqp://b?heartbeat=5"]
  ) {
    refused(["amqp://a", other], /'url': .* may differ only in host and port$/);
  }
  refused({ client: {} }, /'client'.*amqplib/);
  refused({ client: null }, /'client'/);
  refused({ url: "amqp://h", client: connection }, /'url' and 'client' together/);
  refused({ heartbeatMs: 1_000, client: connection }, /'heartbeatMs' and 'client'/);
  refused({ clientOptions: {}, client: connection }, /'clientOptions' and 'client'/);
  refused({ clientOptions: 7 }, /'clientOptions' to 7/);
  refused({ heartbeatMs: 1_500 }, /'heartbeatMs' to 1500.*whole seconds/);
  refused({ heartbeatMs: -1 }, /'heartbeatMs' to -1/);
  refused({ heartbeatMs: 65_536_000 }, /'heartbeatMs' to 65536000/);
  refused({ connectTimeoutMs: 0 }, /'connectTimeoutMs' to 0/);
  refused({ maxUnconfirmed: 0 }, /'maxUnconfirmed' to 0/);
  refused({ receive: "push" }, /'receive' to 'push'.*consume, get/);
  refused({ pollIntervalMs: 0 }, /'pollIntervalMs' to 0/);
  refused({ queues: true }, /'queues' to true.*declare, passive, leave/);
  refused({ arguments: [] }, /'arguments'/);
  refused({ queues: "passive", arguments: {} }, /'arguments' with 'queues: "passive"'/);
  refused(
    { arguments: { "x-max-length": 10n } },
    /'arguments\.x-max-length' to 10.*a string, a number or a boolean/,
  );
  refused({ arguments: { a: NaN } }, /'arguments\.a' to NaN/);
  refused("amqp://h?heartbeat=abc", /'url heartbeat' to 'abc'.*a whole number/);
  refused({ delay: { exchange: "" } }, /'delay\.exchange' to ''/);
  refused({ delay: "yes" }, /'delay' to 'yes'.*'queues', or \{ exchange \}/);
  refused({ delay: {} }, /'delay' to an object/);
  refused({ queues: "leave", delay: "queues" }, /'delay: "queues"' with 'queues: "leave"'/);
  refused({ prefetch: 10 }, /'prefetch': unknown option; valid options are url, client/);
  refused(null, /options/);
});

test("a refused URL is not repeated, since it may hold a password", () => {
  assert.throws(() => rabbitmq("amqp//user:secret@host"), (error: Error) => {
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
});

test("every spelling of a list names the same nodes", () => {
  const urls = ["amqp://u:p%2C@a/shop", "amqp://u:p%2C@[::1]:5673/shop"];
  for (const url of ["amqp://u:p%2C@a,[::1]:5673/shop", urls, urls.join(",")]) {
    const { hosts, password, path } = resolveOptions({ url }).url;
    assert.deepEqual(hosts, [{ host: "a", port: undefined }, { host: "::1", port: 5673 }]);
    assert.deepEqual([password, path], ["p,", "shop"]);
  }
});

test("Q15 the defaults are the contract's", () => {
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

test("a socket sends what is small at once, whatever 'clientOptions' says, and has the rest of it", async () => {
  const { signal } = new AbortController();
  const own = { noDelay: true, signal, timeout: 10_000 };
  const { connect } = amqp;
  const seen: unknown[] = [];
  Object.assign(amqp, {
    connect: (_: string, options: unknown) => {
      seen.push(options);
      return Promise.reject(new Error("nothing is dialled here"));
    },
  });
  try {
    for (const socket of [{}, { noDelay: false, keepAlive: false, servername: "inside" }]) {
      await assert.rejects(
        dial(resolveOptions({ clientOptions: socket }), { hostname: "127.0.0.1", port: 1 }, signal),
        /nothing is dialled/,
      );
    }
  } finally {
    Object.assign(amqp, { connect });
  }
  assert.deepEqual(seen, [
    { keepAlive: true, ...own },
    { keepAlive: false, servername: "inside", ...own },
  ]);
});

test("capabilities and policy say how delays are made", () => {
  const delayOf = (options: RabbitmqOptions): string =>
    rabbitmq(options).capabilities.publishDelay.kind;
  assert.equal(delayOf({}), "none");
  assert.equal(delayOf({ delay: "queues" }), "native");
  assert.equal(delayOf({ delay: { exchange: "delayed" } }), "native");
  const retryOf = (options: RabbitmqOptions): string => rabbitmq(options).policy.retryDelay.kind;
  assert.equal(retryOf({}), "native");
  assert.equal(retryOf({ queues: "passive" }), "native");
  assert.equal(retryOf({ queues: "leave" }), "local");
  assert.equal(retryOf({ queues: "leave", delay: { exchange: "delayed" } }), "native");
});

test("a delay goes up to the next of the delay queues", () => {
  const wanted: readonly (readonly [number, number])[] = [
    [0, 0],
    [-5, 0],
    [NaN, 0],
    [0.1, 1_000],
    [1_000, 1_000],
    [1_001, 2_000],
    [6_000, 10_000],
    [31_000, 60_000],
    [1_800_001, 3_600_000],
    [2_592_000_000, 2_592_000_000],
    [Infinity, 2_592_000_000],
  ];
  for (const [ms, delay] of wanted) assert.equal(roundUpDelay(ms), delay, `${ms}`);
  assert.deepEqual(DELAYS_MS, DELAYS_MS.toSorted((left, right) => left - right));
  assert.equal(delayQueueOf("orders", 5_000), "orders.delay.5000");
  assert.equal(quorumDelayQueueOf("orders", 5_000), "orders.delay.005000");
});

test("the policy says how long a delayed retry waits: the next delay that has a queue", () => {
  const waits = (ms: number, options: RabbitmqPolicyOptions = {}): number | undefined => {
    const { retryDelay } = rabbitmqPolicy(options);
    return retryDelay.kind === "native" ? retryDelay.waitsMs?.(ms) : undefined;
  };
  assert.deepEqual([0, 1, 1_500, 2_000, 61_000].map((ms) => waits(ms)), [
    0,
    1_000,
    2_000,
    2_000,
    120_000,
  ]);
  assert.equal(waits(1_500, { delayExchange: true }), undefined);
  assert.equal(waits(1_500, { brokerDelays: false }), undefined);
});

test("'clientOptions' takes the option type of amqplib, and a wrong name does not compile", () => {
  const clientOptions: SocketOptions = { servername: "broker", keepAlive: false };
  assert.deepEqual(resolveOptions({ clientOptions }).clientOptions, clientOptions);
  // @ts-expect-error The name is `servername`.
  rabbitmq({ clientOptions: { serverName: "broker" } });
});

test("TLS options get a warning beside the default URL, and none if they work or are empty", () => {
  const warningOf = (options: object) => ignoredTlsWarning(resolveOptions(options));
  for (const key of ["ca", "cert", "key", "pfx", "servername", "tls"]) {
    const clientOptions = { [key]: "given" };
    assert.ok(warningOf({ clientOptions })?.includes(`'clientOptions.${key}'`), key);
    assert.equal(warningOf({ url: "amqps://localhost", clientOptions }), undefined);
    for (const empty of [undefined, null, false, "", []]) {
      assert.equal(warningOf({ clientOptions: { [key]: empty, keepAlive: true } }), undefined);
    }
  }
});
