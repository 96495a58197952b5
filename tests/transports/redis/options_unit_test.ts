/**
 * Tests how `redis()` validates and resolves its options, URL and client
 * (`transports/redis/options.ts`, `connecting/url.ts`), and how it computes cluster slots
 * (`clients/slots.ts`).
 *
 * A _raw client_ is an object with a `call()` method. `open()` sends it an `ECHO`, to check that it
 * preserves binary data. The resolved `retryAfter` is in seconds.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueueError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisOptions } from "@bq/redis";
import { bytes } from "../../fixtures/bytes.ts";
import { resolveOptions } from "../../../transports/redis/options.ts";
import { slotOf } from "../../../transports/redis/clients/slots.ts";
import { test } from "../../fixtures/harness.ts";
import { randomBytes } from "./fixture.ts";

const CONTEXT = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };

function assertInvalidOption(options: unknown, message: RegExp): void {
  assert.throws(() => redis(options as RedisOptions), (error: unknown) => {
    assert.ok(error instanceof BabelQueueError, `redis() threw ${error}`);
    assert.equal(error.code, "invalid_option");
    assert.match(error.message, message);
    return true;
  });
}

// The error names the option and, where they apply, its value and bound. Contract: R49, R94.
const INVALID_OPTIONS: readonly { options: unknown; error: RegExp }[] = [
  { options: { retryAfterMs: -1 }, error: /'retryAfterMs' to -1: .* above 1000/ },
  { options: { retryAfterMs: 0 }, error: /'retryAfterMs' to 0/ },
  { options: { retryAfterMs: NaN }, error: /'retryAfterMs' to NaN/ },
  { options: { retryAfterMs: "90" }, error: /'retryAfterMs' to '90'/ },
  { options: { migrationBatchSize: 0 }, error: /'migrationBatchSize' to 0: .* -1, or an integer/ },
  { options: { migrationBatchSize: -2 }, error: /'migrationBatchSize' to -2/ },
  { options: { migrationBatchSize: 1.5 }, error: /'migrationBatchSize' to 1\.5/ },
  { options: { batchSize: 0 }, error: /'batchSize' to 0/ },
  { options: { batchSize: 1_001 }, error: /'batchSize' to 1001/ },
  { options: { layout: "sorted" }, error: /'layout' to 'sorted'/ },
  { options: { reserve: "lua", layout: "zset" }, error: /'reserve' to 'lua'/ },
  { options: { prefix: 7, layout: "zset" }, error: /'prefix' to 7/ },
  { options: { processingSuffix: "" }, error: /'processingSuffix' to ''/ },
  { options: { url: "localhost:6379" }, error: /'url'/ },
  { options: { url: "http://localhost" }, error: /'url'/ },
  { options: { cluster: [] }, error: /'cluster'/ },
  { options: { cluster: ["nowhere"] }, error: /'cluster\[0\]'/ },
  {
    options: { retryAfter: 90 },
    error: /'retryAfter': unknown option; valid options are url, client/,
  },
  { options: { prefix: "x:" }, error: /'prefix': the legacy layout does not use it.*keyPrefix/ },
  { options: { reserve: "cjson" }, error: /'reserve': the legacy layout/ },
  {
    options: { layout: "zset", processingSuffix: ":p" },
    error: /'processingSuffix': the zset layout/,
  },
  { options: { url: "redis://h", cluster: ["redis://h"] }, error: /'url' and 'cluster' together/ },
  { options: "redis://h?retry_after=-1", error: /'url retry_after' to '-1'/ },
  { options: "redis://h?retry_after=soon", error: /'url retry_after' to 'soon'/ },
  { options: "redis://h?migration_batch_size=0", error: /'url\.migrationBatchSize' to 0/ },
  { options: null, error: /options/ },
];

for (const { options, error } of INVALID_OPTIONS) {
  test(`redis(${inspect(options, { breakLength: Infinity, compact: true })}) throws invalid_option`, () => {
    assertInvalidOption(options, error);
  });
}

test("the error for an invalid URL does not reveal its password", () => {
  assert.throws(() => redis("redis//user:secret@host"), (error: Error) => {
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
});

test("R90 a URL's query sets transport options, which are not passed to the client", () => {
  const url =
    "rediss://u:p@host:7000/3?laravel=yes&prefix=x%3A&retry_after=30&migration_batch_size=5&family=6";
  const resolved = resolveOptions({ url });
  assert.deepEqual(resolved.server, {
    username: "u",
    password: "p",
    host: "host",
    port: 7000,
    db: 3,
    tls: true,
    family: 6,
  });
  assert.equal(resolved.layout, "zset");
  assert.equal(resolved.prefix, "x:");
  assert.equal(resolved.retryAfter, 30);
  assert.equal(resolved.migrationBatchSize, 5);
});

for (
  const { url, layout } of [
    { url: "redis://h?laravel_compat=1", layout: "zset" },
    { url: "redis://h?laravel=0", layout: "legacy" },
    { url: "redis://h?prefix=x:", layout: "legacy" },
  ]
) {
  test(`R90 ${url} selects the ${layout} layout`, () => {
    assert.equal(resolveOptions({ url }).layout, layout);
  });
}

test("R90 retry_after=null in a URL turns off the expiry of reservations", () => {
  assert.equal(resolveOptions({ url: "redis://h?retry_after=null" }).retryAfter, null);
});

test("the error for an invalid laravel_compat value names that key", () => {
  assert.throws(() => resolveOptions({ url: "redis://h?laravel_compat=x" }), {
    code: "invalid_option",
    message: /url laravel_compat/,
  });
});

test("an option overrides the URL", () => {
  const url = "redis://h?laravel=1&retry_after=30";
  assert.equal(resolveOptions({ url, layout: "legacy" }).layout, "legacy");
  assert.equal(resolveOptions({ url, retryAfterMs: null }).retryAfter, null);
  // The time is rounded up to whole seconds.
  assert.equal(resolveOptions({ url, retryAfterMs: 1_500 }).retryAfter, 2);
});

// Contract: C320, R2.
test("omitted options get the defaults that the contract specifies", () => {
  assert.deepEqual(resolveOptions({}), {
    url: undefined,
    server: { host: "localhost", port: 6379, db: 0 },
    client: undefined,
    cluster: undefined,
    unusedQuery: {},
    credentials: undefined,
    credentialsRefreshMs: 60_000,
    minReplicas: undefined,
    allowEviction: false,
    clientOptions: {},
    layout: "legacy",
    prefix: "queues:",
    retryAfter: 90,
    migrationBatchSize: 1_000,
    processingSuffix: ":processing",
    reserve: "splice",
    batchSize: 64,
  });
});

test("capabilities.leases is true unless retryAfterMs is null", () => {
  assert.equal(redis({ retryAfterMs: null }).capabilities.leases, false);
  assert.equal(redis().capabilities.leases, true);
});

test("policy.broker names the layout", () => {
  assert.equal(redis().policy.broker, "redis-legacy");
  assert.equal(redis({ layout: "zset" }).policy.broker, "redis-zset");
});

const replyNull = (): Promise<unknown> => Promise.resolve(null);
const INVALID_CLIENTS: readonly { what: string; client: unknown; error: RegExp }[] = [
  {
    what: "an object with only send() and getBuffer()",
    client: { send: replyNull, getBuffer: replyNull },
    error: /the object has no/,
  },
  {
    what: "node-redis before version 5",
    client: { sendCommand: replyNull, get: replyNull },
    error: /version 5 or newer/,
  },
  { what: "an empty object", client: {}, error: /has no callBuffer\(\)/ },
  { what: "null", client: null, error: /must be a Redis client/ },
  { what: "a URL", client: "redis://h", error: /must be a Redis client/ },
];

for (const { what, client, error } of INVALID_CLIENTS) {
  test(`redis() throws if the client option is ${what}`, () => {
    assertInvalidOption({ client }, error);
  });
}

test("open() rejects if a raw client corrupts binary data", async () => {
  const client = { call: () => Promise.resolve(bytes("\ufffd")) };
  await assert.rejects(redis({ client }).open(CONTEXT), /corrupts binary data/);
});

test("open() rejects if a raw client returns text instead of bytes", async () => {
  const client = { call: () => Promise.resolve("text") };
  await assert.rejects(redis({ client }).open(CONTEXT), /does not return bytes/);
});

for (const layout of ["legacy", "zset"] as const) {
  test(`on a cluster, publish() rejects a queue without a hash tag, and names the fix, ${layout}`, async () => {
    let sent = 0;
    const client = {
      cluster: true,
      call: (args: readonly (string | Uint8Array)[]) => {
        sent++;
        return Promise.resolve(args[1] as Uint8Array);
      },
    };
    const transport = redis({ client, layout });
    await transport.open(CONTEXT);
    await assert.rejects(
      transport.publish("orders", [{ body: new Uint8Array(1) }]),
      /Cannot use queue 'orders' on a Redis Cluster: .* name the queue '\{orders\}'/,
    );
    // The only commands are the ECHO and the INFO from `open()`.
    assert.equal(sent, 2);
    await transport.close();
  });
}

// The numbers are the replies of CLUSTER KEYSLOT. If a key has a hash tag, only the tag is hashed.
const SLOTS = [
  { key: "", slot: 0 },
  { key: "foo", slot: 12182 },
  { key: "123456789", slot: 12739 },
  { key: "{user1000}.following", slot: slotOf("user1000") },
  { key: "foo{}{bar}", slot: 8363 },
  { key: "foo{{bar}}zap", slot: 4015 },
  { key: "foo{bar}{zap}", slot: slotOf("bar") },
  { key: "somekey", slot: 11058 },
  { key: "größe", slot: slotOf("{größe}") },
];

for (const { key, slot } of SLOTS) {
  test(`slotOf("${key}") returns the same slot as Redis`, () => {
    assert.equal(slotOf(key), slot);
  });
}

const INVALID_URLS = [
  { url: "redis://localhost/orders", error: /url path' to '\/orders'.*database number/ },
  { url: "redis://localhost/3/4", error: /url path/ },
  { url: "redis://localhost?laravel=ja", error: /url laravel' to 'ja'/ },
  { url: "redis://localhost?layout=list", error: /'layout' to 'list'/ },
  { url: "redis://localhost?retry_after=1", error: /url retry_after' to '1'.*seconds above 1/ },
];

for (const { url, error } of INVALID_URLS) {
  test(`redis() throws for ${url}, and names the invalid part`, () => {
    assertInvalidOption({ url }, error);
  });
}

test("if a raw client throws synchronously, publish() is uncertain and receive() rejects", async () => {
  const transport = redis({
    client: {
      call([command, argument]) {
        if (command !== "ECHO") throw new Error("not today");
        return Promise.resolve(argument as Uint8Array);
      },
    },
  });
  await transport.open(CONTEXT);
  const [outcome] = await transport.publish("orders", [{ body: new Uint8Array(2) }]);
  assert.equal(outcome!.status, "uncertain");
  const options = { prefetch: 1, receiving: new AbortController().signal, lost: () => {} };
  const subscription = await transport.subscribe("orders", options);
  await assert.rejects(subscription.receive(1, 0), { code: "connection", message: /not today/ });
  await transport.close();
});

test("redis() throws for credentials without a password", () => {
  assertInvalidOption({ credentials: { username: "a" } }, /'password' must be a string/);
});

test("redis() throws if both credentials and a client are given", () => {
  assertInvalidOption(
    { client: { call: () => {} }, credentials: { password: "a" } },
    /handles its own authentication/,
  );
});

test("clientOptions take the option type of ioredis, and a misspelt name does not compile", () => {
  const clientOptions: import("ioredis").RedisOptions = { noDelay: false };
  assert.deepEqual(resolveOptions({ clientOptions }).clientOptions, { noDelay: false });
  // @ts-expect-error The option is `sentinels`.
  resolveOptions({ clientOptions: { sentinel: [] } });
});
