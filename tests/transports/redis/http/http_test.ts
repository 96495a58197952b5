/**
 * Publishes over HTTP to a real Redis, and compares the result with that of the TCP transport.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { redis } from "@bq/redis";
import { redisHttp, type RedisHttpOptions } from "@bq/redis/http";
import { Redis as Upstash } from "@upstash/redis/cloudflare";
import { classifyFailure } from "../../../../outbox/rows.ts";
import { HttpConnection } from "../../../../transports/redis/http/connection.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  BODY_AFTER_TWO_ATTEMPTS,
  SAMPLE_BODY,
  SAMPLE_URN,
} from "../../../contract/vectors.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { type Bridge, withBridge } from "../http_bridge.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

function httpTest(
  title: string,
  work: (bridge: Bridge, fixture: QueueFixture) => Promise<void>,
): void {
  const run = (bridge: Bridge) => new QueueFixture().run((fixture) => work(bridge, fixture));
  test(`Redis over HTTP: ${title}`, () => withBridge(broker().port, run), { ignore });
}

function over({ url, token }: Bridge, more: Partial<RedisHttpOptions> = {}): Transport {
  return redisHttp({ url, credentials: { token }, ...more });
}

httpTest("the client of Upstash works with the bridge", async (bridge, fixture) => {
  const { url, token } = bridge;
  const upstash = new Upstash({
    url,
    token,
    enableAutoPipelining: false,
    enableTelemetry: false,
    responseEncoding: "base64",
  });
  await fixture.clientOn(over(bridge)).bq.publishRaw(fixture.queue, bytes("é😀"));
  assert.deepEqual(await upstash.lrange(fixture.queue, 0, -1), ["é😀"]);
  await assert.rejects(upstash.incr(fixture.queue), /WRONGTYPE/);
});

for (const options of [{ layout: "legacy" }, { layout: "zset", prefix: "app:" }] as const) {
  const zset = options.layout === "zset";

  httpTest(`${options.layout} has the keys, bytes and warnings of TCP`, async (bridge, fixture) => {
    const write = async (transport: Transport) => {
      const warnings: string[] = [];
      await fixture.opened(transport, {
        clock: fakeClock(),
        emit: (event) => event.type === "warning" && warnings.push(event.code),
      });
      await bridge.redis.call("FLUSHALL");
      const outcomes = await transport.publish("shop", [
        { body: bytes(SAMPLE_BODY) },
        { body: bytes(BODY_AFTER_ONE_ATTEMPT), headers: { tenant: "ž" } },
        { body: bytes("\ufeff\0é😀\\") },
        { body: bytes(BODY_AFTER_TWO_ATTEMPTS), delayMs: zset ? 1_500 : 0 },
      ]);
      assert.ok(outcomes.every(({ status }) => status === "confirmed"));
      const keys = (await bridge.redis.list("KEYS", "*")).sort();
      const values = await Promise.all(keys.map((key) => bridge.redis.call("DUMP", key)));
      return { keys, values, warnings };
    };
    const http = await write(over(bridge, options));
    assert.deepEqual(http, await write(redis({ url: broker().url, ...options })));
    assert.deepEqual(
      http.keys,
      zset ? ["app:shop", "app:shop:delayed", "app:shop:notify"] : ["shop"],
    );
    assert.deepEqual(http.warnings, zset ? ["headersDropped", "uncountable"] : []);
  });

  httpTest(
    `${options.layout}: a worker handles a batch of one request in order`,
    async (bridge, fixture) => {
      const numbers = Array.from({ length: 50 }, (_, n) => n);
      const producer = fixture.clientOn(over(bridge, options)).bq;
      await producer.publishMany(numbers.map((n) => ({ message: SAMPLE_URN, data: { n } })));
      assert.equal(bridge.commands.length, 1);
      const handled: unknown[] = [];
      const { bq } = fixture.clientOn(redis({ url: broker().url, ...options }));
      await bq.handle(SAMPLE_URN, ({ n }) => handled.push(n)).consume({ waitMs: 0 });
      assert.deepEqual(handled, numbers);
    },
  );
}

httpTest("a body that is not UTF-8 fails alone", async (bridge, fixture) => {
  const transport = await fixture.opened(over(bridge));
  const messages = [bytes(SAMPLE_BODY), Uint8Array.of(0xff), bytes(BODY_AFTER_ONE_ATTEMPT)].map((
    body,
  ) => ({ body }));
  const outcomes = await transport.publish(fixture.queue, messages);
  assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed", "confirmed"]);
  assert.deepEqual(await bridge.redis.list("LRANGE", fixture.queue, 0, -1), [
    SAMPLE_BODY,
    BODY_AFTER_ONE_ATTEMPT,
  ]);
});

httpTest("each answer has its outcome, and only throttling is retried", async (bridge, fixture) => {
  const { bq } = fixture.clientOn(over(bridge));
  const answers = [
    [502, "Bad Gateway", "publish_uncertain"],
    [200, "<html>a login page</html>", "publish_uncertain"],
    [404, "", "publish_failed"],
    [301, "", "publish_failed"],
    [400, '{"error":"ERR max requests limit exceeded"}', "publish_failed"],
    [400, '{"error":"NOPERM this user has no permissions"}', "connection"],
  ] as const;
  for (const [status, body, code] of answers) {
    bridge.faults.push(new Response(body, { status }));
    await assert.rejects(bq.publish(SAMPLE_URN, {}), { code }, `${status} ${body}`);
  }
  bridge.faults.push(new Response("", { status: 429 }), new Response("", { status: 429 }));
  await bq.publish(SAMPLE_URN, {});
  assert.equal(await bridge.redis.call("LLEN", fixture.queue), 1);
  await bridge.redis.call("SET", fixture.queue, "text");
  await assert.rejects(bq.publish(SAMPLE_URN, {}), {
    code: "publish_failed",
    message: /WRONGTYPE/,
  });
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { delayMs: 1 }), { code: "unsupported" });
  await assert.rejects(
    bq.run(),
    /'@bq\/redis\/http' can only publish; to run a worker, use '@bq\/redis'/,
  );
});

httpTest("a function follows a rotated token, and a fixed token fails", async (bridge, fixture) => {
  let calls = 0;
  const credentials = () => ++calls === 2 ? Promise.reject(new Error("vault down")) : bridge;
  const rotating = fixture.clientOn(over(bridge, { credentials })).bq;
  const fixed = fixture.clientOn(over(bridge)).bq;
  await rotating.publish(SAMPLE_URN, {});
  bridge.token = "second-token";
  await rotating.publish(SAMPLE_URN, {});
  await assert.rejects(fixed.publish(SAMPLE_URN, {}), {
    fatal: true,
    message: /401: check the token/,
  });
  assert.deepEqual([calls, bridge.commands.length], [3, 2]);
});

test("Redis over HTTP: a wrong option is refused, and the error contains no secret", () => {
  const valid = { url: "https://host", credentials: { token: "hunter2" } };
  const mistakes = [
    { url: undefined },
    { url: "rediss://default:hunter2@host" },
    { url: "https://default:hunter2@host" },
    { credentials: undefined },
    { credentials: "hunter2" },
    { credentials: { token: "hunter2\nx" } },
    { prefix: "app:" },
  ];
  for (const mistake of mistakes) {
    const message = new RegExp(`^(?!.*hunter2).*'${Object.keys(mistake)}'`);
    assert.throws(() => redisHttp({ ...valid, ...mistake } as never), {
      code: "invalid_option",
      message,
    });
  }
});

httpTest("requests that are throttled together share one backoff", async (bridge) => {
  const clock = fakeClock();
  const connection = new HttpConnection(
    { url: bridge.url, credentials: { token: bridge.token } },
    context({ clock }),
    new AbortController().signal,
  );
  await Promise.all(Array.from({ length: 8 }, () => {
    bridge.faults.push(new Response("", { status: 429 }));
    return assert.rejects(
      connection.store({ key: "shop", command: ["RPUSH", "shop", "1"] }),
      /429/,
    );
  }));
  assert.equal(connection.up, false);
  await clock.advance(100);
  assert.equal(connection.up, true);
});

httpTest("a gateway without a route is an outage for the outbox", async (bridge, fixture) => {
  const { bq } = fixture.clientOn(over(bridge));
  for (const status of [302, 404, 405, 413]) {
    bridge.faults.push(new Response("", { status }));
    const error = await bq.publish(SAMPLE_URN, {}).catch((error) => error);
    assert.equal(classifyFailure(error, true) === "outage", status !== 413, `${status}`);
  }
});
