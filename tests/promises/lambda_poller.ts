/**
 * Stands in for AWS Lambda's SQS poller. It receives a batch, invokes the function, and deletes the
 * messages that the function did not report in `batchItemFailures`.
 *
 * @module
 */

import {
  DeleteMessageBatchCommand,
  GetQueueUrlCommand,
  ReceiveMessageCommand,
} from "@aws-sdk/client-sqs";
import type { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { sqsLambda } from "@bq/sqs";
import { bareClient } from "../transports/sqs/harness.ts";
import { LAMBDA_BATCH_SIZE, leaseMsOf, type WorkerPlan } from "./plan.ts";

export async function pollForLambda(
  bq: BabelQueue,
  { trial, url, directUrl, queue }: WorkerPlan,
  stop: AbortSignal,
): Promise<void> {
  // The real poller runs inside AWS, where no NAT drops its connections.
  const aws = bareClient(trial.event === "a silent drop" ? directUrl : url);
  const invoke = sqsLambda(bq, { reportBatchItemFailures: true });
  const { QueueUrl } = await aws.send(new GetQueueUrlCommand({ QueueName: queue }));
  const poll = async (): Promise<void> => {
    const { Messages = [] } = await aws.send(
      new ReceiveMessageCommand({
        QueueUrl,
        MaxNumberOfMessages: LAMBDA_BATCH_SIZE,
        MessageSystemAttributeNames: ["All"],
      }),
    );
    if (Messages.length === 0) return await systemClock.sleep(50);
    const endsAtMs = Date.now() + leaseMsOf(trial) - 500;
    const Records = Messages.map((message) => ({
      messageId: message.MessageId!,
      receiptHandle: message.ReceiptHandle!,
      body: message.Body!,
      attributes: message.Attributes!,
      eventSourceARN: `arn:aws:sqs:us-east-1:000000000000:${queue}`,
    }));
    const { batchItemFailures } = await invoke({ Records }, {
      getRemainingTimeInMillis: () => endsAtMs - Date.now(),
    });
    const reported = new Set(batchItemFailures.map(({ itemIdentifier }) => itemIdentifier));
    const Entries = Records.filter(({ messageId }) => !reported.has(messageId))
      .map(({ messageId, receiptHandle }) => ({ Id: messageId, ReceiptHandle: receiptHandle }));
    if (Entries.length > 0) await aws.send(new DeleteMessageBatchCommand({ QueueUrl, Entries }));
  };
  while (!stop.aborted) {
    await poll().catch((error) => {
      if (trial.event !== "a restart of the broker") throw error;
      return systemClock.sleep(100);
    });
  }
  aws.destroy();
}
