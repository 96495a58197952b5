/**
 * Tests publishing to Redis over HTTP (`transports/redis/http/`).
 *
 * The _bridge_ is a local HTTP gateway in Upstash's format in front of a real Redis. It answers
 * the next requests with the responses in `bridge.faults`, if any, and runs no command for them.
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

function httpTransport(
  { url, token }: Bridge,
  overrides: Partial<RedisHttpOptions> = {},
): Transport {
  return redisHttp({ url, credentials: { token }, ...overrides });
}

httpTest(
  "Upstash's own client can read a published body and a Redis error through the bridge",
  async (bridge, fixture) => {
    const { url, token } = bridge;
    const upstash = new Upstash({
      url,
      token,
      enableAutoPipelining: false,
      enableTelemetry: false,
      responseEncoding: "base64",
    });
    await fixture.clientOn(httpTransport(bridge)).bq.publishRaw(fixture.queue, bytes("é😀"));
    assert.deepEqual(await upstash.lrange(fixture.queue, 0, -1), ["é😀"]);
    await assert.rejects(upstash.incr(fixture.queue), /WRONGTYPE/);
  },
);

for (const options of [{ layout: "legacy" }, { layout: "zset", prefix: "app:" }] as const) {
  const isZset = options.layout === "zset";

  httpTest(
    `${options.layout}: publish() produces the same keys, bytes and warnings as over TCP`,
    async (bridge, fixture) => {
      const publishAndDump = async (transport: Transport) => {
        const warnings: string[] = [];
        await fixture.opened(transport, {
          clock: fakeClock(),
          emit: (event) => {
            if (event.type === "warning") warnings.push(event.code);
          },
        });
        await bridge.redis.call("FLUSHALL");
        const outcomes = await transport.publish("shop", [
          { body: bytes(SAMPLE_BODY) },
          { body: bytes(BODY_AFTER_ONE_ATTEMPT), headers: { tenant: "ž" } },
          { body: bytes("\ufeff\0é😀\\") },
          { body: bytes(BODY_AFTER_TWO_ATTEMPTS), delayMs: isZset ? 1_500 : 0 },
        ]);
        assert.deepEqual(outcomes.filter(({ status }) => status !== "confirmed"), []);
        const keys = (await bridge.redis.list("KEYS", "*")).sort();
        const values = await Promise.all(keys.map((key) => bridge.redis.call("DUMP", key)));
        return { keys, values, warnings };
      };
      const http = await publishAndDump(httpTransport(bridge, options));
      assert.deepEqual(http, await publishAndDump(redis({ url: broker().url, ...options })));
      assert.deepEqual(
        http.keys,
        isZset ? ["app:shop", "app:shop:delayed", "app:shop:notify"] : ["shop"],
      );
      // The zset layout cannot store the second message's headers, or count the third's attempts.
      assert.deepEqual(http.warnings, isZset ? ["headersDropped", "uncountable"] : []);
    },
  );

  httpTest(
    `${options.layout}: publishMany() sends one request, and a worker handles the messages in order`,
    async (bridge, fixture) => {
      const numbers = Array.from({ length: 50 }, (_, n) => n);
      const producer = fixture.clientOn(httpTransport(bridge, options)).bq;
      await producer.publishMany(numbers.map((n) => ({ message: SAMPLE_URN, data: { n } })));
      assert.equal(bridge.commands.length, 1);
      const handled: unknown[] = [];
      const { bq } = fixture.clientOn(redis({ url: broker().url, ...options }));
      await bq.handle(SAMPLE_URN, ({ n }) => handled.push(n)).consume({ waitMs: 0 });
      assert.deepEqual(handled, numbers);
    },
  );
}

httpTest(
  "a body that is not UTF-8 fails, and the rest of its batch is published",
  async (bridge, fixture) => {
    const transport = await fixture.opened(httpTransport(bridge));
    const bodies = [bytes(SAMPLE_BODY), Uint8Array.of(0xff), bytes(BODY_AFTER_ONE_ATTEMPT)];
    const messages = bodies.map((body) => ({ body }));
    const outcomes = await transport.publish(fixture.queue, messages);
    assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "failed", "confirmed"]);
    assert.deepEqual(await bridge.redis.list("LRANGE", fixture.queue, 0, -1), [
      SAMPLE_BODY,
      BODY_AFTER_ONE_ATTEMPT,
    ]);
  },
);

const FAILED_RESPONSES = [
  { status: 502, body: "Bad Gateway", code: "publish_uncertain" },
  { status: 200, body: "<html>a login page</html>", code: "publish_uncertain" },
  { status: 404, body: "", code: "publish_failed" },
  { status: 301, body: "", code: "publish_failed" },
  { status: 400, body: '{"error":"ERR max requests limit exceeded"}', code: "publish_failed" },
  { status: 400, body: '{"error":"NOPERM this user has no permissions"}', code: "connection" },
];

httpTest(
  "publish() maps each failed response to an error code, and retries only a 429",
  async (bridge, fixture) => {
    const { bq } = fixture.clientOn(httpTransport(bridge));
    for (const { status, body, code } of FAILED_RESPONSES) {
      bridge.faults.push(new Response(body, { status }));
      await assert.rejects(
        bq.publish(SAMPLE_URN, {}),
        { code },
        `the response ${status} '${body}' must cause '${code}'`,
      );
    }

    // The same client still works, and only the throttled publish reaches the queue.
    bridge.faults.push(new Response("", { status: 429 }), new Response("", { status: 429 }));
    await bq.publish(SAMPLE_URN, {});
    assert.equal(await bridge.redis.call("LLEN", fixture.queue), 1);
  },
);

httpTest(
  "publish() fails with Redis's error if the queue's key is not a list",
  async (bridge, fixture) => {
    const { bq } = fixture.clientOn(httpTransport(bridge));
    await bridge.redis.call("SET", fixture.queue, "text");
    await assert.rejects(bq.publish(SAMPLE_URN, {}), {
      code: "publish_failed",
      message: /WRONGTYPE/,
    });
  },
);

httpTest("publish() rejects a delay on the default layout", async (bridge, fixture) => {
  const { bq } = fixture.clientOn(httpTransport(bridge));
  await assert.rejects(bq.publish(SAMPLE_URN, {}, { delayMs: 1 }), { code: "unsupported" });
});

httpTest("run() rejects, and suggests the TCP transport", async (bridge, fixture) => {
  const { bq } = fixture.clientOn(httpTransport(bridge));
  await assert.rejects(
    bq.run(),
    /'@bq\/redis\/http' can only publish; to run a worker, use '@bq\/redis' \('@bq\/core\/redis' if/,
  );
});

httpTest(
  "after a token rotation, a `credentials` function still works and a fixed token fails",
  async (bridge, fixture) => {
    let calls = 0;
    const credentials = () => {
      calls++;
      // The bridge serves as the credentials, because it has the current `token`.
      return calls === 2 ? Promise.reject(new Error("vault down")) : bridge;
    };
    const rotating = fixture.clientOn(httpTransport(bridge, { credentials })).bq;
    const fixed = fixture.clientOn(httpTransport(bridge)).bq;
    await rotating.publish(SAMPLE_URN, {});

    bridge.token = "second-token";
    await rotating.publish(SAMPLE_URN, {});
    await assert.rejects(fixed.publish(SAMPLE_URN, {}), {
      fatal: true,
      message: /401: check the token/,
    });
    // The function is called for each of the two publishes, and once more after it failed.
    assert.equal(calls, 3);
    assert.equal(bridge.commands.length, 2);
  },
);

const INVALID_OPTIONS = [
  { what: "a missing URL", mistake: { url: undefined } },
  { what: "a rediss:// URL", mistake: { url: "rediss://default:hunter2@host" } },
  { what: "a URL with a login", mistake: { url: "https://default:hunter2@host" } },
  { what: "missing credentials", mistake: { credentials: undefined } },
  { what: "credentials that are a string", mistake: { credentials: "hunter2" } },
  { what: "a token with a line break", mistake: { credentials: { token: "hunter2\nx" } } },
  { what: "a prefix without the zset layout", mistake: { prefix: "app:" } },
];
for (const { what, mistake } of INVALID_OPTIONS) {
  test(`Redis over HTTP: the error for ${what} names the option, but not the secret`, () => {
    const valid = { url: "https://host", credentials: { token: "hunter2" } };
    const message = new RegExp(`^(?!.*hunter2).*'${Object.keys(mistake)}'`);
    assert.throws(() => redisHttp({ ...valid, ...mistake } as never), {
      code: "invalid_option",
      message,
    });
  });
}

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
  // This is long enough for the first backoff, but not for the eighth in a row.
  await clock.advance(100);
  assert.equal(connection.up, true);
});

httpTest(
  "the outbox treats a missing route (302, 404, 405) as an outage, but not a 413",
  async (bridge, fixture) => {
    const { bq } = fixture.clientOn(httpTransport(bridge));
    for (const status of [302, 404, 405, 413]) {
      bridge.faults.push(new Response("", { status }));
      const error = await bq.publish(SAMPLE_URN, {}).catch((error) => error);
      const kind = classifyFailure(error, true);
      assert.equal(
        kind === "outage",
        status !== 413,
        `status ${status} is classified as '${kind}'`,
      );
    }
  },
);
