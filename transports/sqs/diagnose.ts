/**
 * Checks SQS queues for what loses or stalls messages. It only reads.
 *
 * @module
 */

import {
  type DiagnoseOptions,
  type Fault,
  type Finding,
  runCheck,
  skewFaults,
} from "@bq/core/transport";
import { missingDeadLetterQueue, readAttributes, redriveFaults } from "./admin.ts";
import type { BrokerConnection } from "./connection.ts";
import { isMissingQueue } from "./errors.ts";

/** The longest retention that SQS allows, in seconds. */
const MAX_RETENTION = 1_209_600;

/** Checks each queue and its dead-letter queue, and then the clock. */
export async function diagnose(
  connection: BrokerConnection,
  { queues, maxAttempts, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const needs = "create the queue, or allow sqs:GetQueueUrl and sqs:GetQueueAttributes on it";
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue } of queues) {
    signal?.throwIfAborted();
    const ok = `the RedrivePolicy of '${queue}' leaves a worker its ${maxAttempts} attempts`;
    findings.push(
      ...await runCheck(
        { check: "redrivePolicy", queue, ok, needs, failure: "error" },
        async () => {
          const [policy] = await readAttributes(connection, "inspect", queue, ["RedrivePolicy"]);
          return redriveFaults(queue, policy, maxAttempts);
        },
      ),
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${deadLetterQueue}' exists, with the longest retention`,
          needs,
        },
        () => deadLetterFaults(connection, deadLetterQueue),
      ),
    );
  }
  const ok = "the AWS SDK has noticed no difference between the clocks of SQS and of this machine";
  return findings.concat(
    await runCheck({ check: "clock", ok, needs }, () => {
      const { clock } = connection.context;
      const askedMs = clock.now();
      return skewFaults(connection.serverNowMs(), askedMs, clock.now());
    }),
  );
}

async function deadLetterFaults(connection: BrokerConnection, queue: string): Promise<Fault[]> {
  try {
    const [seconds] = await readAttributes(connection, "inspect", queue, [
      "MessageRetentionPeriod",
    ]);
    if (!(Number(seconds) < MAX_RETENTION)) return [];
    const message = `'${queue}' deletes dead letters after ${seconds} s`;
    return [{
      level: "warning",
      message,
      cure: `set its MessageRetentionPeriod to ${MAX_RETENTION}, which is 14 days`,
    }];
  } catch (error) {
    if (isMissingQueue((error as Error).cause)) return [missingDeadLetterQueue(queue)];
    throw error;
  }
}
