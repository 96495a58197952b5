/**
 * The Redis transport that only publishes. It shares layouts, publisher and errors with `redis()`.
 *
 * @module
 */

import {
  assertQueueName,
  failedOutcome,
  type Outgoing,
  publishOnlyTransport,
  type PublishOutcome,
  refuseDelays,
  type Transport,
  urlAndOptions,
} from "@bq/core/transport";
import { legacyPublishLayout } from "../layouts/legacy.ts";
import { zsetPublishLayout } from "../layouts/zset.ts";
import { companionSupport } from "../policy.ts";
import { publisherOf } from "../publisher.ts";
import { argumentText, HttpConnection } from "./connection.ts";
import { type RedisHttpOptions, resolveHttpOptions } from "./options.ts";

/**
 * Makes a transport that publishes to Redis over HTTP. Opening it sends nothing, so the first publish
 * reports a wrong token.
 *
 * @param options The address, or the options: the address, the token and the layout.
 * @param more More options, when `options` is an address.
 * @returns The transport. It cannot subscribe, count or peek.
 * @throws {BabelQueueError} `invalid_option`.
 *
 * @example Publish to the queue of a Laravel application
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { redisHttp } from "@bq/redis/http";
 *
 * const credentials = { token: "secret" };
 * const bq = new BabelQueue(redisHttp({ url: "https://example.upstash.io", credentials, layout: "zset" }));
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 }, { queue: "orders" });
 * await bq.close();
 * ```
 */
// Contract: R4, R6, R80.
export function redisHttp(
  options: string | RedisHttpOptions,
  more?: Omit<RedisHttpOptions, "url"> | number,
): Transport {
  const resolved = resolveHttpOptions(urlAndOptions<RedisHttpOptions>(options, more));
  const layout = resolved.layout === "zset"
    ? zsetPublishLayout(resolved.prefix, false)
    : legacyPublishLayout(false);
  const { capabilities, policy } = layout;
  const facts = {
    name: "redis",
    subpath: "@bq/redis/http",
    capabilities,
    policy,
    forCompanion: companionSupport(resolved),
  };
  return publishOnlyTransport(facts, (context, closing) => {
    const connection = new HttpConnection(resolved, context, closing);
    const publish = publisherOf(layout, connection, context, closing);
    return async (queue, messages, signal) => {
      assertQueueName(queue);
      refuseDelays(queue, messages, capabilities.publishDelay);
      const refusals = messages.map((message) => refusalOf(queue, message));
      const texts = messages.filter((_, index) => refusals[index] === undefined);
      const outcomes = (await publish(queue, texts, signal)).values();
      return refusals.map((refusal) => refusal ?? outcomes.next().value!);
    };
  });
}

function refusalOf(queue: string, { body }: Outgoing): PublishOutcome | undefined {
  try {
    return void argumentText(body);
  } catch (error) {
    return failedOutcome(`publish to '${queue}'`, error, "the body is not UTF-8, which HTTP needs");
  }
}
