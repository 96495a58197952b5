/**
 * Publishes to Amazon SQS using only `fetch` and WebCrypto. Use it on Cloudflare Workers, Deno
 * Deploy and other platforms that have no TCP sockets, or no room for the AWS SDK.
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
 *
 * @module
 */

export { sqsFetch } from "./transport.ts";
export type { SqsFetchOptions } from "./options.ts";
export type { AwsCredentials, AwsCredentialsOption } from "../connecting/credentials.ts";
