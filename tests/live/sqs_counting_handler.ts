/**
 * Counts each queue's messages from a test's own requests, because the counts that AWS reports lag.
 *
 * @module
 */

import { FetchHandler } from "../../transports/sqs/connecting/fetch_handler.ts";
import { text } from "../fixtures/bytes.ts";

/** The change in a queue's count for each message of a request. */
const COUNT_CHANGE_BY_ACTION: Readonly<Record<string, number>> = {
  "AmazonSQS.SendMessage": 1,
  "AmazonSQS.SendMessageBatch": 1,
  "AmazonSQS.DeleteMessage": -1,
  "AmazonSQS.DeleteMessageBatch": -1,
};

/** A request handler that counts the messages that SQS has accepted and not yet deleted. */
export class CountingHandler extends FetchHandler {
  readonly #counts: Map<string, number> = new Map();

  /** Returns the number of messages in a queue. */
  countOf(queue: string): number {
    return this.#counts.get(queue) ?? 0;
  }

  override async handle(
    request: Parameters<FetchHandler["handle"]>[0],
    options: Parameters<FetchHandler["handle"]>[1],
  ): ReturnType<FetchHandler["handle"]> {
    const result = await super.handle(request, options);
    const action = new Headers(request.headers).get("x-amz-target") ?? "";
    const change = COUNT_CHANGE_BY_ACTION[action];
    if (change === undefined || result.response.statusCode !== 200) return result;

    const { QueueUrl } = await new Response(request.body).json();
    const queue = QueueUrl.split("/").at(-1);
    const messages = action.endsWith("Batch")
      ? JSON.parse(text(result.response.body)).Successful?.length ?? 0
      : 1;
    this.#counts.set(queue, this.countOf(queue) + change * messages);
    return result;
  }
}
