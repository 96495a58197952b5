/**
 * The Amazon SQS transport for BabelQueue. It supports standard and FIFO queues, and can share them
 * with the Python SDK.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { sqs } from "@bq/sqs";
 *
 * const bq = new BabelQueue(sqs("sqs://eu-central-1"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order, ctx) => {
 *   console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
 * });
 * await bq.run({ concurrency: 50 });
 * ```
 *
 * @module
 */

export { sqs, type SqsTransport } from "./transport.ts";
export type { SqsClientOptions, SqsOptions } from "./options.ts";
export type { SqsClient } from "./client.ts";
export type { CreateQueuesOptions } from "./admin/admin.ts";
export type { AwsCredentials, AwsCredentialsOption } from "./connecting/credentials.ts";
export type { LambdaContext, SqsBatchResponse, SqsEvent, SqsRecord } from "./lambda/event.ts";
export { sqsLambda, type SqsLambdaHandler, type SqsLambdaOptions } from "./lambda/handler.ts";
export type { RedeliverOptions, Redelivery } from "./lambda/redelivery.ts";
export type { WaitingRecord } from "./lambda/waiting.ts";
