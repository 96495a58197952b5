/**
 * The options that `redis()` accepts and refuses.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueueError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisOptions } from "@bq/redis";
import { bytes } from "../../fixtures/bytes.ts";
import { resolveOptions } from "../../../transports/redis/options.ts";
import { slotOf } from "../../../transports/redis/clients/slots.ts";
import { test } from "../../fixtures/harness.ts";
import { randomBytes } from "./fixture.ts";

const CONTEXT = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };

function refused(options: unknown, message: RegExp): void {
  assert.throws(() => redis(options as RedisOptions), (error: unknown) => {
    assert.ok(error instanceof BabelQueueError);
    assert.equal(error.code, "invalid_option");
    assert.match(error.message, message);
    return true;
  });
}

// Contract: R49, R94.
test("redis() refuses invalid options, naming option, value and bound", () => {
  refused({ retryAfterMs: -1 }, /'retryAfterMs' to -1: .* above 1000/);
  refused({ retryAfterMs: 0 }, /'retryAfterMs' to 0/);
  refused({ retryAfterMs: NaN }, /'retryAfterMs' to NaN/);
  refused({ retryAfterMs: "90" }, /'retryAfterMs' to '90'/);
  refused({ migrationBatchSize: 0 }, /'migrationBatchSize' to 0: .* -1, or an integer/);
  refused({ migrationBatchSize: -2 }, /'migrationBatchSize' to -2/);
  refused({ migrationBatchSize: 1.5 }, /'migrationBatchSize' to 1\.5/);
  refused({ batchSize: 0 }, /'batchSize' to 0/);
  refused({ batchSize: 1_001 }, /'batchSize' to 1001/);
  refused({ layout: "sorted" }, /'layout' to 'sorted'/);
  refused({ reserve: "lua", layout: "zset" }, /'reserve' to 'lua'/);
  refused({ prefix: 7, layout: "zset" }, /'prefix' to 7/);
  refused({ processingSuffix: "" }, /'processingSuffix' to ''/);
  refused({ url: "localhost:6379" }, /'url'/);
  refused({ url: "http://localhost" }, /'url'/);
  refused({ cluster: [] }, /'cluster'/);
  refused({ cluster: ["nowhere"] }, /'cluster\[0\]'/);
  refused({ retryAfter: 90 }, /'retryAfter': unknown option; valid options are url, client/);
  refused({ prefix: "x:" }, /'prefix': the legacy layout does not use it.*keyPrefix/);
  refused({ reserve: "cjson" }, /'reserve': the legacy layout/);
  refused({ layout: "zset", processingSuffix: ":p" }, /'processingSuffix': the zset layout/);
  refused({ url: "redis://h", cluster: ["redis://h"] }, /'url' and 'cluster' together/);
  refused("redis://h?retry_after=-1", /'url retry_after' to '-1'/);
  refused("redis://h?retry_after=soon", /'url retry_after' to 'soon'/);
  refused("redis://h?migration_batch_size=0", /'url\.migrationBatchSize' to 0/);
  refused(null, /options/);
});

test("a refused URL is not repeated, since it may hold a password", () => {
  assert.throws(() => redis("redis//user:secret@host"), (error: Error) => {
    assert.doesNotMatch(error.message, /secret/);
    return true;
  });
});

test("R90 a URL says layout, prefix, retry time and batch size, and the client never sees that", () => {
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

test("R90 laravel_compat is another name, false values are none, null means never", () => {
  assert.equal(resolveOptions({ url: "redis://h?laravel_compat=1" }).layout, "zset");
  assert.equal(resolveOptions({ url: "redis://h?laravel=0" }).layout, "legacy");
  assert.equal(resolveOptions({ url: "redis://h?retry_after=null" }).retryAfter, null);
  assert.equal(resolveOptions({ url: "redis://h?prefix=x:" }).layout, "legacy");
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
  assert.equal(resolveOptions({ url, retryAfterMs: 1_500 }).retryAfter, 2);
});

// Contract: C320, R2.
test("the defaults are the contract's", () => {
  assert.deepEqual(resolveOptions({}), {
    url: undefined,
    server: { host: "localhost", port: 6379, db: 0 },
    client: undefined,
    cluster: undefined,
    unusedKeys: [],
    credentials: undefined,
    credentialsRefreshMs: 60_000,
    minReplicas: 0,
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

test("the capabilities show whether there are leases", () => {
  assert.equal(redis({ retryAfterMs: null }).capabilities.leases, false);
  assert.equal(redis().capabilities.leases, true);
  assert.equal(redis().policy.broker, "redis-legacy");
  assert.equal(redis({ layout: "zset" }).policy.broker, "redis-zset");
});

test("a client that turns replies into text is refused at once", () => {
  const none = (): Promise<unknown> => Promise.resolve(null);
  refused({ client: { send: none, getBuffer: none } }, /the object has no/);
  refused({ client: { sendCommand: none, get: none } }, /version 5 or newer/);
  refused({ client: {} }, /has no callBuffer\(\)/);
  refused({ client: null }, /must be a Redis client/);
  refused({ client: "redis://h" }, /must be a Redis client/);
});

test("a raw client that is found to change bytes does not open", async () => {
  const lossy = { call: () => Promise.resolve(bytes("\ufffd")) };
  await assert.rejects(redis({ client: lossy }).open(CONTEXT), /corrupts binary data/);
  const text = { call: () => Promise.resolve("text") };
  await assert.rejects(redis({ client: text }).open(CONTEXT), /does not return bytes/);
});

test("on a cluster a queue without a hash tag is refused, and the error names the fix", async () => {
  for (const layout of ["legacy", "zset"] as const) {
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
    assert.equal(sent, 1, "nothing but the look at bytes was sent");
    await transport.close();
  }
});

test("slots are those of Redis", () => {
  // Values of CLUSTER KEYSLOT.
  const slots: Readonly<Record<string, number>> = {
    "": 0,
    "foo": 12182,
    "123456789": 12739,
    "{user1000}.following": slotOf("user1000"),
    "foo{}{bar}": 8363,
    "foo{{bar}}zap": 4015,
    "foo{bar}{zap}": slotOf("bar"),
    "somekey": 11058,
    "größe": slotOf("{größe}"),
  };
  for (const [key, slot] of Object.entries(slots)) assert.equal(slotOf(key), slot, key);
});

test("a URL with a parameter that has no effect is refused", () => {
  refused({ url: "redis://localhost/orders" }, /url path' to '\/orders'.*database number/);
  refused({ url: "redis://localhost/3/4" }, /url path/);
  refused({ url: "redis://localhost?laravel=ja" }, /url laravel' to 'ja'/);
  refused({ url: "redis://localhost?layout=list" }, /'layout' to 'list'/);
  refused({ url: "redis://localhost?retry_after=1" }, /url retry_after' to '1'.*seconds above 1/);
});

test("a client that throws is treated like one that rejects", async () => {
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

test("credentials need a password, and cannot be used with a ready client", () => {
  refused({ credentials: { username: "a" } }, /'password' must be a string/);
  refused(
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
