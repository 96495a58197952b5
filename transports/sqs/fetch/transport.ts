/**
 * The transport on Amazon SQS that only publishes, on `fetch` and WebCrypto alone.
 *
 * @module
 */

import { publishOnlyTransport, type Transport, urlAndOptions } from "@bq/core/transport";
import { Requests } from "../connection.ts";
import { companionSupport, sqsCapabilities, sqsPolicy } from "../policy.ts";
import { Publisher } from "../publisher.ts";
import { fetchClient } from "./client.ts";
import { resolveFetchOptions, type SqsFetchOptions } from "./options.ts";

/**
 * Makes a transport on Amazon SQS that only publishes, for platforms without TCP or without room for the
 * AWS SDK. Opening it makes no call: the first publish reports wrong credentials and missing queues.
 *
 * @param options A URL, or the options: region, credentials, and what differs from the defaults.
 * @param more More options, when `options` is a URL.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example Publish from the edge
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { sqsFetch } from "@bq/sqs/fetch";
 *
 * const credentials = { accessKeyId: "AKIDEXAMPLE", secretAccessKey: "secret" };
 * const bq = new BabelQueue(sqsFetch({ url: "sqs://eu-central-1", credentials }), { queue: "orders" });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await bq.close();
 * ```
 */
export function sqsFetch(
  options: string | SqsFetchOptions,
  more?: Omit<SqsFetchOptions, "url"> | number,
): Transport {
  const resolved = resolveFetchOptions(urlAndOptions<SqsFetchOptions>(options, more));
  const capabilities = sqsCapabilities(resolved);
  const facts = {
    name: "sqs",
    subpath: "@bq/sqs/fetch",
    capabilities,
    policy: sqsPolicy(),
    forCompanion: companionSupport(resolved),
  };
  return publishOnlyTransport(facts, (context, closing) => {
    const client = fetchClient({ ...resolved, clock: context.clock });
    const publisher = new Publisher(
      resolved,
      new Requests(client, context, resolved.prefix, closing),
    );
    return (queue, messages, signal) =>
      publisher.publish(queue, messages.map((outgoing) => ({ outgoing })), signal);
  });
}
