/**
 * Tests every option that takes a name, a URL or a key with values from a `.env` file or a secret mount.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { z } from "zod";
import { BabelQueue, type BabelQueueEvent, defineMessage, memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { AesGcmCipher, keyRing } from "@bq/core/gdpr";
import { InMemoryStore, redisStore } from "@bq/core/idempotency";
import { outboxSchema } from "@bq/core/outbox";
import { redrive } from "@bq/core/redrive";
import { askCredentials, type TransportEvent, watchCredentials } from "@bq/core/transport";
import { receiveMessages, receiveWebhook, signWebhook } from "@bq/core/webhook";
import { rabbitmq as rabbitmqTransport } from "@bq/rabbitmq";
import { redis as redisTransport } from "@bq/redis";
import { encodeNew } from "../../../core/encode.ts";
import { MarkerKeys } from "../../../features/redrive/marker.ts";
import { resolveOptions as artemis } from "../../../transports/artemis/options.ts";
import { parseNamespace } from "../../../transports/azure-service-bus/options.ts";
import { serviceBusRest } from "../../../transports/azure-service-bus/rest/mod.ts";
import { resolveOptions as kafka } from "../../../transports/kafka/options.ts";
import { resolveOptions as pulsar } from "../../../transports/pulsar/options.ts";
import { resolveOptions as rabbitmq, unusedKeysOf } from "../../../transports/rabbitmq/options.ts";
import { readToken, resolveHttpOptions } from "../../../transports/redis/http/options.ts";
import { resolveOptions as redis } from "../../../transports/redis/options.ts";
import { sqsFetch } from "../../../transports/sqs/fetch/mod.ts";
import { resolveOptions as sqs } from "../../../transports/sqs/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const SLIPS: readonly (readonly [(text: string) => string, RegExp])[] = [
  [(text) => `${text}\r`, /ends with a line break/],
  [(text) => `${text} `, /ends with a space/],
  [(text) => `"${text}"`, /begins with a quote/],
  [(text) => `\ufeff${text}`, /begins with a byte order mark/],
];
const KEY = Buffer.from(Array.from({ length: 32 }, (_, n) => 0xfb + n * 4));
const HTTP = { url: "https://h", credentials: { token: "t" } };
const AWS = { accessKeyId: "a", secretAccessKey: "b" };

function client(options: object = {}): { bq: BabelQueue; events: BabelQueueEvent[] } {
  const events: BabelQueueEvent[] = [];
  const bq = new BabelQueue(memory(), { onEvent: (event) => events.push(event), ...options });
  return { bq, events };
}

test("every option that takes a name refuses a slip, and names it", async () => {
  const { bq } = client();
  const uses: ((name: string) => unknown)[] = [
    (queue) => client({ queue }),
    (deadLetter) => client({ deadLetter }),
    (queue) => client({ deadLetter: { queue } }),
    (suffix) => client({ deadLetter: { suffix } }),
    (deadLetterQueue) => client({ deadLetterQueue }),
    (queue) => bq.publish(URN, {}, { queue }),
    (queue) => bq.publishMany([{ message: URN, data: {}, queue }]),
    (queue) => bq.publishRaw(queue, new Uint8Array()),
    (queue) => publishOnce(memory(), URN, {}, { queue }),
    (queue) => bq.handle(URN, () => {}, { queue }),
    (queue) => bq.run({ queues: [queue] }),
    (queue) => bq.consume({ queue }),
    (queue) => bq.size(queue),
    (queue) => Array.fromAsync(bq.peek(queue)),
    (queue) => redrive(bq, queue),
    (toQueue) => redrive(bq, "dead", { toQueue }),
    (queue) => receiveMessages(bq, [], { queue }),
    (prefix) => redisStore({ sendCommand: () => {}, call: () => {} } as never, { prefix }),
    (table) => outboxSchema("postgres", { table }),
    (prefix) => redis({ layout: "zset", prefix }),
    (processingSuffix) => redis({ processingSuffix }),
    (prefix) => resolveHttpOptions({ ...HTTP, layout: "zset", prefix }),
    (exchange) => rabbitmq({ delay: { exchange } }),
    (prefix) => kafka({ prefix }),
    (groupId) => kafka({ groupId }),
    (reinjectGroupId) => kafka({ reinjectGroupId }),
    (container_id) => artemis({ clientOptions: { container_id } }),
    (tenant) => pulsar({ tenant }),
    (prefix) => pulsar({ prefix }),
    (subscription) => pulsar({ subscription }),
    (groupId) => sqs({ groupId }),
    (queue) => serviceBusRest({ url: "sb://u:p@h", sessions: [queue] }),
  ];
  for (const use of uses) {
    for (const [spoil, message] of SLIPS) {
      const refused = { code: "invalid_option", message };
      await assert.rejects(async () => await use(spoil("orders")), refused, String(use));
    }
  }
  await bq.close();
});

test("a name with a space inside works, and redrive rescues a queue whose name has a slip", async () => {
  const { bq } = client({ queue: "big orders" });
  await bq.connect();
  const { body } = encodeNew(URN, {}, { queue: "big orders\r", nowMs: 0 });
  await bq.transport.publish("big orders\r", [{ body }]);
  assert.equal((await redrive(bq, "big orders\r", { toQueue: "big orders" })).redriven, 1);
  bq.handle(URN, () => {});
  assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
  await bq.close();
});

test("a boolean or a number that is given as a string is refused as one", async () => {
  for (const deadLetter of ["false", "TRUE", "0", "off\r", "undefined"]) {
    assert.throws(
      () => client({ deadLetter }),
      /true or false, not a string; .*\{ queue: "\w+" \}/,
    );
  }
  assert.throws(() => client({ concurrency: "8" }), /not a string/);
  assert.throws(() => client({ strict: "false" }), /not a string/);
  await client({ deadLetter: { queue: "false" } }).bq.close();
});

test("every URL and token reads the same with a slip around it", () => {
  const reads: (readonly [string, (text: string) => unknown])[] = [
    ["redis://h:1/0?laravel=1&prefix=shop:", (url) => redis({ url })],
    ["redis://h:1", (url) => redis({ cluster: [url] })],
    ["https://h/base", (url) => resolveHttpOptions({ ...HTTP, url })],
    ["token", (token) => readToken({ token })],
    ["amqp://h/shop", (url) => rabbitmq({ url })],
    ["kafka://a:1,b:2?ssl=1", (url) => kafka({ url })],
    ["artemis://h:1", (url) => artemis({ url })],
    ["ws://h:1", (url) => pulsar({ url })],
    ["http://h:1", (adminUrl) => pulsar({ adminUrl })],
    ["sqs://eu-central-1?group_id=a", (url) => sqs({ url })],
    ["http://h:1", (endpoint) => sqs({ endpoint })],
    ["http://h:1/7/", (prefix) => sqs({ prefix })],
    ["Endpoint=sb://h/;SharedAccessKeyName=a;SharedAccessKey=b=", (url) => parseNamespace({ url })],
  ];
  for (const [text, read] of reads) {
    for (const [spoil] of SLIPS) assert.deepEqual(read(spoil(text)), read(text), text);
  }
  const credentials = { ...AWS, secretAccessKey: "b " };
  assert.throws(() => sqs({ credentials }), /'secretAccessKey' ends with a space/);
});

test("a key of a URL has its effect, is reported as unused, or is refused", () => {
  const { server, unusedKeys } = redis({
    url: "redis://h?db=2&connectTimeout=50&tls=false&connectionName=a&socket_timeout=5&prefix=x",
  });
  assert.deepEqual(server, {
    host: "h",
    db: 2,
    connectTimeout: 50,
    tls: false,
    connectionName: "a",
  });
  assert.deepEqual(unusedKeys, ["socket_timeout", "prefix"]);
  const foreign = [
    "legacy_responses",
    "ssl_min_version",
    "read_buffer_size",
    "route_randomly",
    "ssl[cafile]",
  ];
  assert.deepEqual(redis({ url: `redis://h?${foreign.join("=1&")}=1` }).unusedKeys, foreign);
  assert.deepEqual(redis({ cluster: ["redis://h?laravel=1"] }).unusedKeys, ["laravel"]);
  assert.throws(() => redis({ url: "redis://h?laravell=1" }), /unknown key 'laravell'/);
  assert.throws(() => redis({ cluster: ["redis://h?famly=4"] }), /cluster\[0\].*key 'famly'/);
  const url = "amqp://h?heartbeat=5&locale=en_US&connection_attempts=3&channel_max=7";
  assert.deepEqual(unusedKeysOf(rabbitmq({ url })), ["connection_attempts", "channel_max"]);
  assert.throws(() => rabbitmq({ url: "amqp://h?hartbeat=5" }), /unknown query key 'hartbeat'/);
});

test("Redis and RabbitMQ warn of the unused keys of their URL when they open", async () => {
  // The credentials end the dial before it has a socket.
  const credentials = () => Promise.reject(new Error("no login"));
  const transports = [
    redisTransport({ url: "redis://127.0.0.1?socket_timeout=5", credentials }),
    rabbitmqTransport({ url: "amqp://127.0.0.1?socket_timeout=5", credentials }),
  ];
  for (const transport of transports) {
    const events: TransportEvent[] = [];
    await assert.rejects(
      transport.open(context({ emit: (event) => events.push(event) })),
      /no login/,
    );
    await transport.close();
    const message = "these URL parameters have no effect on this transport: socket_timeout";
    assert.deepEqual(events[0], { type: "warning", code: "setting", message });
  }
});

test("a password with a slip is sent unchanged, with one warning that does not show it", async () => {
  const login = { username: "app", password: "made-up\n" };
  for (const option of [login, () => login]) {
    const events: TransportEvent[] = [];
    const watched = watchCredentials(option, { emit: (event) => events.push(event) });
    for (const _ of [1, 2]) {
      assert.deepEqual(await askCredentials(watched, new AbortController().signal), login);
    }
    const message =
      "the password in the credentials ends with a line break (\\n); it is sent unchanged";
    assert.deepEqual(events, [{ type: "warning", code: "setting", message }]);
  }
});

test("the URL or ARN of an SQS queue is refused with the name to use", async () => {
  for (const queue of ["http://127.0.0.1:1/7/orders", "arn:aws:sqs:eu-central-1:7:orders"]) {
    const options = { url: "sqs://eu-central-1", endpoint: "http://127.0.0.1:1", credentials: AWS };
    await assert.rejects(
      publishOnce(sqsFetch(options), URN, {}, { queue }),
      /give its name, 'orders', not its URL or ARN/,
    );
  }
});

test("every key and secret is the same in each spelling", async () => {
  const plain = KEY.toString("base64");
  const spellings = [
    `${plain}\n`,
    `"${plain}"`,
    KEY.toString("base64url"),
    `hex:${KEY.toString("hex")}`,
  ];
  const sealed = await new AesGcmCipher(KEY).encrypt(new Uint8Array([7]));
  const fields = { messageId: "m", traceId: "t", queue: "q" };
  const signatures = async (secret: string) => [
    await signWebhook("[]", { secret, id: "a", nowMs: 0 }),
    await new MarkerKeys({ k: secret }, "sign").sign("k", 0, fields),
  ];
  for (const key of [...spellings, `${KEY.toString("hex")}\r\n`]) {
    assert.deepEqual([...await keyRing({ current: "k", keys: { k: key } }).decrypt(sealed)], [7]);
  }
  for (const key of spellings) assert.deepEqual(await signatures(key), await signatures(plain));
  // Senders and workers of earlier releases read the digits of a signing secret as base64.
  const hex = KEY.toString("hex");
  assert.deepEqual(await signatures(hex), await signatures(`base64:${hex}`));
  await assert.rejects(signWebhook("[]", { secret: "whsec_QUJD\n" }), /it has 3 bytes/);
  assert.throws(() => new AesGcmCipher(Buffer.from(`${plain}\n`)), /45 bytes.*look like text/);
});

test("32 hex digits are an AES key only with the name of their encoding", async () => {
  const digits = KEY.subarray(0, 16).toString("hex");
  assert.throws(
    () => new AesGcmCipher(digits),
    /Add the prefix 'base64:' if .* Otherwise add 'hex:'/,
  );
  for (const encoding of ["hex", "base64"] as const) {
    const sealed = await new AesGcmCipher(Buffer.from(digits, encoding)).encrypt(new Uint8Array(1));
    assert.deepEqual([...await new AesGcmCipher(`${encoding}:${digits}`).decrypt(sealed)], [0]);
  }
});

test("a publish refuses data that its definition would refuse in the worker", async () => {
  const { bq } = client();
  const publish = (member: z.ZodType, at: unknown) =>
    bq.publish(defineMessage(URN, z.object({ list: z.array(z.object({ at: member })) })), {
      list: [{ at }],
    });
  const lost: [z.ZodType, unknown][] = [
    [z.date(), new Date(0)],
    [z.bigint(), 7n],
    [z.object({}).loose().refine((value) => "note" in value), { note: undefined }],
    [z.instanceof(URL), new URL("https://shop.example")],
    [z.instanceof(Uint8Array), new Uint8Array(1)],
  ];
  for (const [member, value] of lost) {
    const message = /list\.0\.at: .*workers receive the data as JSON/;
    await assert.rejects(publish(member, value), { code: "invalid_payload", message });
  }
  await publish(z.coerce.date(), new Date(0));
  await publish(z.bigint(), 2n ** 60n);
  await publish(z.tuple([z.coerce.date(), z.number()]), [new Date(0), 1e18]);
  await publish(z.string().optional(), undefined);
  assert.equal((await bq.size()).ready, 4);
  await bq.close();
});

test("JSON.stringify(event) shows the error, whatever was thrown", async () => {
  const { bq, events } = client({ maxAttempts: 1, deadLetter: true });
  const cyclic = Object.assign(new RangeError("no stock"), { code: "E_STOCK", self: {} });
  cyclic.self = cyclic.cause = cyclic;
  const thrown = [cyclic, "text", 7n];
  bq.handle(URN, ({ at }) => Promise.reject(thrown[at as number]));
  for (const at of thrown.keys()) await bq.publish(URN, { at });
  await bq.consume({ waitMs: 0 });
  await bq.close();
  const failed = events.filter((event) => event.type === "failed");
  assert.deepEqual(failed.map(({ error }) => error), thrown);
  const [{ error, urn }, ...others] = JSON.parse(JSON.stringify(failed));
  assert.deepEqual(
    [urn, error.name, error.message, error.code, error.cause.message, error.stack],
    [URN, "RangeError", "no stock", "E_STOCK", "no stock", cyclic.stack],
  );
  assert.deepEqual(others.map(({ error }: { error: unknown }) => error), ["text", "7"]);
});

test("JSON.stringify(event) leaves out the members of a cause, where a client keeps its command", async () => {
  const { bq, events } = client({ maxAttempts: 1, deadLetter: true });
  const cause = Object.assign(new Error("refused"), { code: 7, command: ["AUTH", "hunter2"] });
  bq.handle(URN, () => Promise.reject(Object.assign(new Error("no stock", { cause }), { id: 1 })));
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  await bq.close();
  const { error } = JSON.parse(JSON.stringify(events.find((event) => event.type === "failed")));
  assert.equal(error.id, 1);
  assert.deepEqual(error.cause, { name: "Error", message: "refused", code: 7, stack: cause.stack });
});

test("the record of PHP's empty array has a hint", async () => {
  const { bq } = client({ deadLetter: "dead" });
  await bq.publishRaw("default", Buffer.from(`{"job":"${URN}","data":[ ]}`));
  await bq.consume({ waitMs: 0 });
  const [record] = await Array.fromAsync(bq.peek("dead"));
  const { error } = JSON.parse(Buffer.from(record!.body).toString()).dead_letter;
  assert.match(error, /data is not an object but \[\]; PHP's json_encode writes \{\} for/);
  await bq.close();
});

test("a webhook's 422 says what is wrong with a message, but not the error of a handler", async () => {
  const { bq } = client({ maxAttempts: 1 });
  bq.handle(defineMessage(URN, z.object({ id: z.number() })), () => Promise.reject("a secret"));
  const body = JSON.stringify([
    { job: URN, data: 7 },
    { job: "urn:other", data: {} },
    { job: URN, data: {} },
    { job: URN, data: { id: 1 } },
  ]);
  const secret = KEY.toString("base64");
  const init = { method: "POST", body, headers: await signWebhook(body, { secret }) };
  const request = new Request("https://shop.example", init);
  const response = await receiveWebhook(bq, request, { secret, replayCache: new InMemoryStore() });
  assert.equal(response.status, 422);
  const causes = (await response.json()).results.map(({ cause }: { cause: string }) => cause);
  assert.match(causes[0], /data is not an object$/);
  assert.match(causes[1], /no handler for 'urn:other'$/);
  assert.match(causes[2], /: id: .*expected number/);
  assert.equal(causes[3], "its handler failed (max attempts exhausted)");
  await bq.close();
});
