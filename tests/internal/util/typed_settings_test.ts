/**
 * Tests how the options that take a name, a URL or a key handle mistyped values (`typed_text.ts`,
 * `key_text.ts` and `option_checks.ts` in `internal/util/`). The last tests check that errors and
 * events explain other common mistakes without revealing secrets.
 *
 * A _slip_ is a stray character, such as a quote or a trailing line break, that a `.env` file or a
 * mounted secret has left in a value. A name with a slip is refused, and a URL or key is cleaned.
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
import { resolveOptions as artemisOptions } from "../../../transports/artemis/options.ts";
import { parseNamespace } from "../../../transports/azure-service-bus/options.ts";
import { serviceBusRest } from "../../../transports/azure-service-bus/rest/mod.ts";
import { resolveOptions as kafkaOptions } from "../../../transports/kafka/options.ts";
import { resolveOptions as pulsarOptions } from "../../../transports/pulsar/options.ts";
import {
  resolveOptions as rabbitmqOptions,
  unusedKeysOf,
} from "../../../transports/rabbitmq/options.ts";
import { readToken, resolveHttpOptions } from "../../../transports/redis/http/options.ts";
import { resolveOptions as redisOptions } from "../../../transports/redis/options.ts";
import { sqsFetch } from "../../../transports/sqs/fetch/mod.ts";
import { resolveOptions as sqsOptions } from "../../../transports/sqs/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const SLIPS = [
  { addSlip: (text: string) => `${text}\r`, message: /ends with a line break/ },
  { addSlip: (text: string) => `${text} `, message: /ends with a space/ },
  { addSlip: (text: string) => `"${text}"`, message: /begins with a quote/ },
  { addSlip: (text: string) => `\ufeff${text}`, message: /begins with a byte order mark/ },
];
/** A 32-byte key whose base64 has `+` and `/`, and so differs from its base64url. */
const KEY = Buffer.from(Array.from({ length: 32 }, (_, n) => 0xfb + n * 4));
const HTTP = { url: "https://h", credentials: { token: "t" } };
const AWS = { accessKeyId: "a", secretAccessKey: "b" };

function createClient(options: object = {}): { bq: BabelQueue; events: BabelQueueEvent[] } {
  const events: BabelQueueEvent[] = [];
  const bq = new BabelQueue(memory(), { onEvent: (event) => events.push(event), ...options });
  return { bq, events };
}

test("every option that takes a name refuses a slip, and describes it in the error", async () => {
  const { bq } = createClient();
  const uses: ((name: string) => unknown)[] = [
    (queue) => createClient({ queue }),
    (deadLetter) => createClient({ deadLetter }),
    (queue) => createClient({ deadLetter: { queue } }),
    (suffix) => createClient({ deadLetter: { suffix } }),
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
    (prefix) => redisOptions({ layout: "zset", prefix }),
    (processingSuffix) => redisOptions({ processingSuffix }),
    (prefix) => resolveHttpOptions({ ...HTTP, layout: "zset", prefix }),
    (exchange) => rabbitmqOptions({ delay: { exchange } }),
    (prefix) => kafkaOptions({ prefix }),
    (groupId) => kafkaOptions({ groupId }),
    (reinjectGroupId) => kafkaOptions({ reinjectGroupId }),
    (container_id) => artemisOptions({ clientOptions: { container_id } }),
    (tenant) => pulsarOptions({ tenant }),
    (prefix) => pulsarOptions({ prefix }),
    (subscription) => pulsarOptions({ subscription }),
    (groupId) => sqsOptions({ groupId }),
    (queue) => serviceBusRest({ url: "sb://u:p@h", sessions: [queue] }),
  ];
  for (const use of uses) {
    for (const { addSlip, message } of SLIPS) {
      const refused = { code: "invalid_option", message };
      await assert.rejects(
        async () => await use(addSlip("orders")),
        refused,
        `${use} must fail with ${message}`,
      );
    }
  }
  await bq.close();
});

test("redrive() moves a message from a queue name with a slip to a name with an inner space", async () => {
  const { bq } = createClient({ queue: "big orders" });
  await bq.connect();
  const { body } = encodeNew(URN, {}, { queue: "big orders\r", nowMs: 0 });
  // Publish through the transport, because the client would refuse this name.
  await bq.transport.publish("big orders\r", [{ body }]);
  assert.equal((await redrive(bq, "big orders\r", { toQueue: "big orders" })).redriven, 1);
  bq.handle(URN, () => {});
  assert.equal((await bq.consume({ waitMs: 0 })).handled, 1);
  await bq.close();
});

for (const deadLetter of ["false", "TRUE", "0", "off\r", "undefined"]) {
  test(`'deadLetter' refuses the string ${JSON.stringify(deadLetter)} as a queue name`, () => {
    assert.throws(
      () => createClient({ deadLetter }),
      /true or false, not a string; .*\{ queue: "\w+" \}/,
    );
  });
}

test("a number or boolean option refuses a string, and says that it is a string", () => {
  assert.throws(() => createClient({ concurrency: "8" }), /not a string/);
  assert.throws(() => createClient({ strict: "false" }), /not a string/);
});

test("'deadLetter.queue' accepts a queue named 'false'", async () => {
  await createClient({ deadLetter: { queue: "false" } }).bq.close();
});

const URLS_AND_TOKENS: { option: string; text: string; read: (text: string) => unknown }[] = [
  {
    option: "redis 'url'",
    text: "redis://h:1/0?laravel=1&prefix=shop:",
    read: (url) => redisOptions({ url }),
  },
  {
    option: "redis 'cluster'",
    text: "redis://h:1",
    read: (url) => redisOptions({ cluster: [url] }),
  },
  {
    option: "Redis HTTP 'url'",
    text: "https://h/base",
    read: (url) => resolveHttpOptions({ ...HTTP, url }),
  },
  { option: "Redis HTTP 'token'", text: "token", read: (token) => readToken({ token }) },
  { option: "rabbitmq 'url'", text: "amqp://h/shop", read: (url) => rabbitmqOptions({ url }) },
  { option: "kafka 'url'", text: "kafka://a:1,b:2?ssl=1", read: (url) => kafkaOptions({ url }) },
  { option: "artemis 'url'", text: "artemis://h:1", read: (url) => artemisOptions({ url }) },
  { option: "pulsar 'url'", text: "ws://h:1", read: (url) => pulsarOptions({ url }) },
  {
    option: "pulsar 'adminUrl'",
    text: "http://h:1",
    read: (adminUrl) => pulsarOptions({ adminUrl }),
  },
  {
    option: "sqs 'url'",
    text: "sqs://eu-central-1?group_id=a",
    read: (url) => sqsOptions({ url }),
  },
  { option: "sqs 'endpoint'", text: "http://h:1", read: (endpoint) => sqsOptions({ endpoint }) },
  { option: "sqs 'prefix'", text: "http://h:1/7/", read: (prefix) => sqsOptions({ prefix }) },
  {
    option: "Service Bus 'url'",
    text: "Endpoint=sb://h/;SharedAccessKeyName=a;SharedAccessKey=b=",
    read: (url) => parseNamespace({ url }),
  },
];

for (const { option, text, read } of URLS_AND_TOKENS) {
  for (const { addSlip, message } of SLIPS) {
    test(`the ${option} option is cleaned if it ${message.source}`, () => {
      assert.deepEqual(read(addSlip(text)), read(text));
    });
  }
}

test("SQS refuses a 'secretAccessKey' that ends with a space", () => {
  const credentials = { ...AWS, secretAccessKey: "b " };
  assert.throws(() => sqsOptions({ credentials }), /'secretAccessKey' ends with a space/);
});

test("a Redis URL's parameters are applied, or listed as unused if they have no effect", () => {
  const { server, unusedQuery } = redisOptions({
    url: "redis://h?db=2&connectTimeout=50&tls=false&connectionName=a&socket_timeout=5&prefix=x",
  });
  assert.deepEqual(server, {
    host: "h",
    db: 2,
    connectTimeout: 50,
    tls: false,
    connectionName: "a",
  });
  assert.deepEqual(Object.keys(unusedQuery), ["socket_timeout", "prefix"]);
});

test("a Redis URL's parameters for other client libraries are listed as unused", () => {
  const foreignKeys = [
    "legacy_responses",
    "ssl_min_version",
    "read_buffer_size",
    "route_randomly",
    "ssl[cafile]",
  ];
  assert.deepEqual(
    Object.keys(redisOptions({ url: `rediss://h?${foreignKeys.join("=1&")}=1` }).unusedQuery),
    foreignKeys,
  );
});

test("'laravel' in a Redis cluster URL is listed as unused", () => {
  assert.deepEqual(Object.keys(redisOptions({ cluster: ["redis://h?laravel=1"] }).unusedQuery), [
    "laravel",
  ]);
});

test("a misspelled parameter in a Redis URL is refused", () => {
  assert.throws(() => redisOptions({ url: "redis://h?laravell=1" }), /unknown key 'laravell'/);
  assert.throws(
    () => redisOptions({ cluster: ["redis://h?famly=4"] }),
    /cluster\[0\].*key 'famly'/,
  );
});

test("a RabbitMQ URL's parameters are listed as unused if they have no effect", () => {
  const url = "amqp://h?heartbeat=5&locale=en_US&connection_attempts=3&channel_max=7";
  assert.deepEqual(unusedKeysOf(rabbitmqOptions({ url })), ["connection_attempts", "channel_max"]);
});

test("a misspelled parameter in a RabbitMQ URL is refused", () => {
  assert.throws(
    () => rabbitmqOptions({ url: "amqp://h?hartbeat=5" }),
    /unknown query key 'hartbeat'/,
  );
});

const URLS_WITH_UNUSED_PARAMETER = [
  { broker: "Redis", create: redisTransport, url: "redis://127.0.0.1?socket_timeout=5" },
  { broker: "RabbitMQ", create: rabbitmqTransport, url: "amqp://127.0.0.1?socket_timeout=5" },
];

for (const { broker, create, url } of URLS_WITH_UNUSED_PARAMETER) {
  test(`the ${broker} transport warns of unused URL parameters when it opens`, async () => {
    // The credentials reject, so open() fails before it creates a socket.
    const credentials = () => Promise.reject(new Error("no login"));
    const transport = create({ url, credentials });
    const events: TransportEvent[] = [];
    await assert.rejects(
      transport.open(context({ emit: (event) => events.push(event) })),
      /no login/,
    );
    await transport.close();
    const message = "these URL parameters have no effect on this transport: socket_timeout";
    assert.deepEqual(events[0], { type: "warning", code: "setting", message });
  });
}

const LOGIN = { username: "app", password: "made-up\n" };
const CREDENTIALS = [{ source: "an object", option: LOGIN }, {
  source: "a function",
  option: () => LOGIN,
}];

for (const { source, option } of CREDENTIALS) {
  test(`a password from ${source} keeps its slip, with one warning that does not show it`, async () => {
    const events: TransportEvent[] = [];
    const watched = watchCredentials(option, { emit: (event) => events.push(event) });
    // The second request must not warn again.
    for (const _ of [1, 2]) {
      assert.deepEqual(await askCredentials(watched, new AbortController().signal), LOGIN);
    }
    const message =
      "the password in the credentials ends with a line break (\\n); it is sent unchanged";
    assert.deepEqual(events, [{ type: "warning", code: "setting", message }]);
  });
}

for (const queue of ["http://127.0.0.1:1/7/orders", "arn:aws:sqs:eu-central-1:7:orders"]) {
  test(`SQS refuses the queue '${queue}', and gives the name to use`, async () => {
    const options = { url: "sqs://eu-central-1", endpoint: "http://127.0.0.1:1", credentials: AWS };
    await assert.rejects(
      publishOnce(sqsFetch(options), URN, {}, { queue }),
      /give its name, 'orders', not its URL or ARN/,
    );
  });
}

const BASE64_KEY = KEY.toString("base64");
const HEX_KEY = KEY.toString("hex");
const KEY_SPELLINGS = [
  { spelling: "base64 with a line break", key: `${BASE64_KEY}\n` },
  { spelling: "quoted base64", key: `"${BASE64_KEY}"` },
  { spelling: "base64url", key: KEY.toString("base64url") },
  { spelling: "prefixed hex", key: `hex:${HEX_KEY}` },
];
const UNPREFIXED_HEX = { spelling: "unprefixed hex with a line break", key: `${HEX_KEY}\r\n` };

for (const { spelling, key } of [...KEY_SPELLINGS, UNPREFIXED_HEX]) {
  test(`keyRing() decrypts with a key that is written as ${spelling}`, async () => {
    const sealed = await new AesGcmCipher(KEY).encrypt(new Uint8Array([7]));
    assert.deepEqual([...await keyRing({ current: "k", keys: { k: key } }).decrypt(sealed)], [7]);
  });
}

async function signWith(secret: string) {
  const fields = { messageId: "m", traceId: "t", queue: "q" };
  return {
    webhook: await signWebhook("[]", { secret, id: "a", nowMs: 0 }),
    redriveMarker: await new MarkerKeys({ k: secret }, "sign").sign("k", 0, fields),
  };
}

for (const { spelling, key } of KEY_SPELLINGS) {
  test(`a signing secret in ${spelling} gives the same signatures as plain base64`, async () => {
    assert.deepEqual(await signWith(key), await signWith(BASE64_KEY));
  });
}

test("a signing secret of hex digits without a prefix is read as base64", async () => {
  // Senders and workers on earlier releases read it that way, and their signatures must match.
  assert.deepEqual(await signWith(HEX_KEY), await signWith(`base64:${HEX_KEY}`));
});

test("signWebhook() refuses a short secret, and reports its decoded length", async () => {
  // "QUJD" is base64 for "ABC".
  await assert.rejects(signWebhook("[]", { secret: "whsec_QUJD\n" }), /it has 3 bytes/);
});

test("AesGcmCipher refuses the bytes of an undecoded key, and says that they look like text", () => {
  // The 45 bytes are 44 base64 characters and the line break.
  assert.throws(() => new AesGcmCipher(Buffer.from(`${BASE64_KEY}\n`)), /45 bytes.*look like text/);
});

test("AesGcmCipher accepts 32 hex digits only with the prefix 'hex:' or 'base64:'", async () => {
  // The digits are a valid AES key either way: 16 bytes as hex, or 24 bytes as base64.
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

test("publish() refuses data only if its schema would refuse it after a JSON round trip", async () => {
  const { bq } = createClient();
  const publish = (schema: z.ZodType, at: unknown) =>
    bq.publish(defineMessage(URN, z.object({ list: z.array(z.object({ at: schema })) })), {
      list: [{ at }],
    });
  const changedByJson = [
    { what: "a Date", schema: z.date(), value: new Date(0) },
    { what: "a small bigint", schema: z.bigint(), value: 7n },
    {
      what: "a required property that is undefined",
      schema: z.object({}).loose().refine((value) => "note" in value),
      value: { note: undefined },
    },
    { what: "a URL", schema: z.instanceof(URL), value: new URL("https://shop.example") },
  ];
  for (const { what, schema, value } of changedByJson) {
    const message = /list\.0\.at: .*workers receive the data as JSON/;
    await assert.rejects(
      publish(schema, value),
      { code: "invalid_payload", message },
      `${what} must be refused with ${message}`,
    );
  }

  // These four values still match their schemas in the worker, and only they reach the queue.
  await publish(z.coerce.date(), new Date(0));
  await publish(z.bigint(), 2n ** 60n);
  await publish(z.tuple([z.coerce.date(), z.number()]), [new Date(0), 1e18]);
  await publish(z.string().optional(), undefined);
  assert.equal((await bq.size()).ready, 4);
  await bq.close();
});

test("JSON.stringify(event) includes a thrown cyclic error, string or bigint", async () => {
  const { bq, events } = createClient({ maxAttempts: 1, deadLetter: true });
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
  assert.equal(urn, URN);
  assert.equal(error.name, "RangeError");
  assert.equal(error.message, "no stock");
  assert.equal(error.code, "E_STOCK");
  assert.equal(error.cause.message, "no stock");
  assert.equal(error.stack, cyclic.stack);
  assert.deepEqual(others.map(({ error }: { error: unknown }) => error), ["text", "7"]);
});

test("JSON.stringify(event) omits the custom properties of an error's cause, which may hold a password", async () => {
  const { bq, events } = createClient({ maxAttempts: 1, deadLetter: true });
  const cause = Object.assign(new Error("refused"), { code: 7, command: ["AUTH", "hunter2"] });
  bq.handle(URN, () => Promise.reject(Object.assign(new Error("no stock", { cause }), { id: 1 })));
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  await bq.close();
  const { error } = JSON.parse(JSON.stringify(events.find((event) => event.type === "failed")));
  assert.equal(error.id, 1);
  assert.deepEqual(error.cause, { name: "Error", message: "refused", code: 7, stack: cause.stack });
});

test("if 'data' is an empty array, the dead-letter record has a hint about PHP's json_encode", async () => {
  const { bq } = createClient({ deadLetter: "dead" });
  await bq.publishRaw("default", Buffer.from(`{"job":"${URN}","data":[ ]}`));
  await bq.consume({ waitMs: 0 });
  const [record] = await Array.fromAsync(bq.peek("dead"));
  const { error } = JSON.parse(Buffer.from(record!.body).toString()).dead_letter;
  assert.match(error, /data is not an object but \[\]; PHP's json_encode writes \{\} for/);
  await bq.close();
});

test("a webhook's 422 explains each invalid message, but does not reveal a handler's error", async () => {
  const { bq } = createClient({ maxAttempts: 1 });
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
  const [notAnObject, unknownUrn, schemaMismatch, handlerFailure] = causes;
  assert.match(notAnObject, /data is not an object$/);
  assert.match(unknownUrn, /no handler for 'urn:other'$/);
  assert.match(schemaMismatch, /: id: .*expected number/);
  assert.equal(handlerFailure, "its handler failed (max attempts exhausted)");
  await bq.close();
});
