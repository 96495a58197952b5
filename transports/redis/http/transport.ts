/**
 * A publish-only Redis transport over HTTP. It shares its key layouts, publisher and error handling
 * with `redis()`.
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
import { createPublisher } from "../publisher.ts";
import { decodeArgument, HttpConnection } from "./connection.ts";
import { type RedisHttpOptions, resolveHttpOptions } from "./options.ts";

/**
 * Creates a transport that publishes to Redis over HTTP. Opening it sends no request, so a wrong
 * token is only reported by the first publish.
 *
 * The token must allow `RPUSH`, and for the zset layout also `EVAL`, `LTRIM` and `ZADD`. A raw body
 * must be UTF-8. The transport reads no environment variables.
 *
 * - A 429 response, or an error from a `credentials` function, is retried until the publish times
 *   out.
 * - A 401 or 403 is a fatal `ConnectionError`.
 * - A 5xx or a missing response throws `PublishUncertainError`, because a gateway can fail after
 *   Redis has run the command.
 *
 * @param options The URL, or an object with the URL, the credentials and the layout.
 * @param more The remaining options, when `options` is a URL.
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
// It stores wake-up tokens, delays and headers just as `redis()` does. Contract: R4, R6, R80.
export function redisHttp(
  options: string | RedisHttpOptions,
  more?: Omit<RedisHttpOptions, "url">,
): Transport {
  const resolvedOptions = resolveHttpOptions(urlAndOptions<RedisHttpOptions>(options, more));
  const layout = resolvedOptions.layout === "zset"
    ? zsetPublishLayout(resolvedOptions.prefix, false)
    : legacyPublishLayout(false);
  const { capabilities, policy } = layout;
  const description = {
    name: "redis",
    subpath: "@bq/redis/http",
    capabilities,
    policy,
    forCompanion: companionSupport(resolvedOptions),
  };
  return publishOnlyTransport(description, (context, closeSignal) => {
    const connection = new HttpConnection(resolvedOptions, context, closeSignal);
    const publish = createPublisher(layout, connection, context, closeSignal);
    return async (queue, messages, signal) => {
      assertQueueName(queue);
      refuseDelays(queue, messages, capabilities.publishDelay);
      // Publish only the UTF-8 bodies, then merge their outcomes with the refusals in input order.
      const refusals = messages.map((message) => refuseIfNotUtf8(queue, message));
      const utf8Messages = messages.filter((_, index) => refusals[index] === undefined);
      const sentOutcomes = (await publish(queue, utf8Messages, signal)).values();
      return refusals.map((refusal) => refusal ?? sentOutcomes.next().value!);
    };
  });
}

/** Returns a failed outcome if the body is not UTF-8. It decodes the body only to find that out. */
function refuseIfNotUtf8(queue: string, { body }: Outgoing): PublishOutcome | undefined {
  try {
    decodeArgument(body);
    return undefined;
  } catch (error) {
    return failedOutcome(`publish to '${queue}'`, error, "the body is not UTF-8, which HTTP needs");
  }
}
