/**
 * Tests the Redis stores for idempotency and rate limits on Upstash's HTTP client
 * (`redis_store.ts` in `features/idempotency/` and `features/rate_limit/`).
 *
 * Each message is pushed to a new client, as in a serverless function, so the clients share state
 * only through Redis. The _bridge_ is a local HTTP gateway in Upstash's format.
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

function newBody(data: { throttled?: true } = {}): string {
  return EnvelopeCodec.encode(EnvelopeCodec.make(URN, data, { queue: "contacts" }));
}

/** Pushes each body to a new client. The clients share a rate limit of two handler runs. */
async function pushToNewClients(
  { url, token }: Bridge,
  bodies: readonly string[],
): Promise<object> {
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

const duplicate = newBody();
const CASES = [
  {
    result: "skips a message that another client has handled",
    bodies: [duplicate, duplicate],
    expected: { runs: 1, statuses: ["done", "done"] },
  },
  {
    result: "defers a message after other clients have used up the rate limit",
    bodies: [newBody(), newBody(), newBody()],
    expected: { runs: 2, statuses: ["done", "done", "retry"] },
  },
  {
    result: "defers a message after another client's handler threw RateLimitError",
    bodies: [newBody({ throttled: true }), newBody()],
    expected: { runs: 1, statuses: ["retry", "retry"] },
  },
];
for (const { result, bodies, expected } of CASES) {
  test(`with stores on Upstash, a client ${result}`, async () => {
    await withBridge(broker().port, async (bridge) => {
      assert.deepEqual(await pushToNewClients(bridge, bodies), expected);
    });
  }, { ignore });
}
