/**
 * One iteration of `reserve.bench.ts`. It reserves a backlog of messages without a worker, using
 * the same Lua script calls that the Redis transport builds with its default options.
 *
 * @module
 */

import type { RespClient } from "../../tests/fixtures/brokers/resp.ts";
import { EnvelopeCodec } from "@bq/core/codec";
import type { RedisReply } from "../../transports/redis/client.ts";
import { parseWorkReply, type QueueLayout } from "../../transports/redis/layouts/layout.ts";
import { legacyLayout } from "../../transports/redis/layouts/legacy.ts";
import { zsetLayout } from "../../transports/redis/layouts/zset.ts";
import { resolveOptions } from "../../transports/redis/options.ts";
import { dataOf } from "../support/load.ts";

/** The transport's key layouts: plain lists (`legacy`), or Laravel's sorted sets (`zset`). */
type LayoutName = "legacy" | "zset";

/** The number of messages that one iteration reserves. */
export const BACKLOG_SIZE = 1_000;

const QUEUE = `b-${crypto.randomUUID()}`;
const BODIES: readonly string[] = Array.from({ length: BACKLOG_SIZE }, newBody);

function newBody(): string {
  const envelope = EnvelopeCodec.make("urn:babel:orders:created", dataOf(0), { queue: QUEUE });
  return EnvelopeCodec.encode(envelope);
}

function createQueueLayout(layout: LayoutName): QueueLayout {
  const options = resolveOptions({ layout });
  if (layout === "zset") return zsetLayout(options).queue(QUEUE);
  const bytes = (length: number): Uint8Array => crypto.getRandomValues(new Uint8Array(length));
  return legacyLayout({ ...options, bytes }).queue(QUEUE);
}

/** Fills a queue and reserves all of it in sequential calls. Only the reserving is timed. */
export async function reserveBacklog(
  client: RespClient,
  layout: LayoutName,
  batchSize: number,
  timer: Deno.BenchContext,
): Promise<void> {
  const queue = createQueueLayout(layout);
  try {
    // `settleAndReserve` only builds a script call. Here it is needed just for the script's source.
    await client.call("SCRIPT", "LOAD", queue.settleAndReserve(0, [], Date.now()).script.source);
    await client.call("RPUSH", queue.keysByState.ready, ...BODIES);
    // The zset layout also keeps a list of tokens that wake idle workers, one for each message.
    if (queue.wakeKey) await client.call("RPUSH", queue.wakeKey, ...BODIES.map(() => "1"));
    timer.start();
    for (let remaining = BACKLOG_SIZE; remaining > 0; remaining -= batchSize) {
      await reserveBatch(client, queue, batchSize);
    }
    timer.end();
  } finally {
    await client.call("DEL", ...queue.keys);
  }
}

async function reserveBatch(client: RespClient, queue: QueueLayout, count: number): Promise<void> {
  const { script, keys, args, reserved: toJobs } = queue.settleAndReserve(count, [], Date.now());
  const reply = await client.call("EVALSHA", script.sha, keys.length, ...keys, ...args);
  const { bodies, kinds, problem } = parseWorkReply(reply as RedisReply);
  const { length: reservedCount } = toJobs(bodies, kinds);
  if (reservedCount !== count) {
    throw new Error(`Cannot reserve ${count} messages: got ${reservedCount} ${problem}`);
  }
}
