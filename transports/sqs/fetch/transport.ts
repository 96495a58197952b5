/**
 * Defines `sqsFetch()`, a publish-only SQS transport that needs only `fetch` and WebCrypto.
 *
 * @module
 */

import { publishOnlyTransport, type Transport, urlAndOptions } from "@bq/core/transport";
import { RequestSender } from "../connection.ts";
import { checkHeaders } from "../message.ts";
import { companionSupport, sqsCapabilities, sqsPolicy } from "../policy.ts";
import { Publisher } from "../publisher.ts";
import { checkKey } from "../publishing/fifo.ts";
import { createFetchClient } from "./client.ts";
import { resolveFetchOptions, type SqsFetchOptions } from "./options.ts";

/**
 * Creates a publish-only transport for Amazon SQS, for platforms that have no TCP sockets or no
 * room for the AWS SDK. Opening the transport sends no request, so wrong credentials and missing
 * queues are not reported until the first publish.
 *
 * It needs the permission `sqs:SendMessage`, and reads no environment variables. If a `credentials`
 * function throws, the transport retries until the publish times out.
 *
 * @param options A URL, or the options. The region and the credentials are required.
 * @param more Additional options, if `options` is a URL.
 * @returns The transport, to pass to {@linkcode BabelQueue}.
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
  more?: Omit<SqsFetchOptions, "url">,
): Transport {
  const resolved = resolveFetchOptions(urlAndOptions<SqsFetchOptions>(options, more));
  const capabilities = sqsCapabilities(resolved);
  const transportInfo: Parameters<typeof publishOnlyTransport>[0] = {
    name: "sqs",
    subpath: "@bq/sqs/fetch",
    capabilities,
    policy: sqsPolicy(),
    forCompanion: companionSupport(resolved),
    checkHeaders(queue, headers, key) {
      checkHeaders(queue, headers);
      checkKey(queue, key, resolved);
    },
  };
  return publishOnlyTransport(transportInfo, (context, closeSignal) => {
    const client = createFetchClient({ ...resolved, clock: context.clock });
    const publisher = new Publisher(
      resolved,
      new RequestSender(client, context, resolved.prefix, closeSignal),
    );
    return (queue, messages, signal) =>
      publisher.publish(queue, messages.map((outgoing) => ({ outgoing })), signal);
  });
}
