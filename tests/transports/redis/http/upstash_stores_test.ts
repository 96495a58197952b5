/**
 * The stores of idempotency and rate limits on Upstash's client, with a new client for each pushed message.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, RateLimitError } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { idempotent, redisStore } from "@bq/core/idempotency";
import { redisRateLimitStore } from "@bq/core/rate-limit";
import { receiveMessages } from "@bq/core/webhook";
import { Redis } from "@upstash/redis/cloudflare";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { type Bridge, withBridge } from "../http_bridge.ts";

const URN = "urn:babel:contacts:sync";
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

function bodyOf(data: { throttled?: true } = {}): string {
  return EnvelopeCodec.encode(EnvelopeCodec.make(URN, data, { queue: "contacts" }));
}

/** Pushes each body to a client of its own, under a shared limit of two starts. */
async function push({ url, token }: Bridge, bodies: readonly string[]): Promise<object> {
  const queue = crypto.randomUUID();
  const statuses: string[] = [];
  let runs = 0;
  for (const body of bodies) {
    const upstash = new Redis({
      url,
      token,
      automaticDeserialization: false,
      // The bridge takes single commands, and answers in Base64.
      enableAutoPipelining: false,
      responseEncoding: "base64",
      enableTelemetry: false,
    });
    const send = (args: readonly string[]) => upstash.exec(args as [string]);
    const rateLimit = { max: 2, perMs: 600_000, store: redisRateLimitStore(send) };
    const bq = new BabelQueue(memory(), { queue, rateLimit, onEvent() {} });
    bq.use(idempotent(redisStore(send), { ttlMs: 600_000 }));
    bq.handle(URN, ({ throttled }) => {
      runs++;
      if (throttled) throw new RateLimitError(600_000);
    });
    const [result] = await receiveMessages(bq, [{ body }]).finally(() => bq.close());
    statuses.push(result!.status);
  }
  return { runs, statuses };
}

const repeated = bodyOf();
for (
  const [shared, bodies, expected] of [
    ["handled ids", [repeated, repeated], { runs: 1, statuses: ["done", "done"] }],
    ["a limit", [bodyOf(), bodyOf(), bodyOf()], { runs: 2, statuses: ["done", "done", "retry"] }],
    ["a pause", [bodyOf({ throttled: true }), bodyOf()], { runs: 1, statuses: ["retry", "retry"] }],
  ] as const
) {
  test(`requests share ${shared} through Upstash's client`, async () => {
    await withBridge(broker().port, async (bridge) => {
      assert.deepEqual(await push(bridge, bodies), expected);
    });
  }, { ignore });
}
