/**
 * Implements the transport's `diagnose`: read-only checks for SQS settings that can lose or stall
 * messages. In each `runCheck` call, `ok` is the message if the check passes, and `needs` is the
 * advice if the check itself throws.
 *
 * @module
 */

import {
  type DiagnoseOptions,
  type Fault,
  type Finding,
  notChecked,
  runCheck,
  skewFaults,
} from "@bq/core/transport";
import { redriveFaults } from "../receiving/queue_settings.ts";
import { parseRedriveTarget, readAttributes } from "../publishing/queues.ts";
import type { BrokerConnection } from "../connection.ts";
import { isMissingQueue } from "../errors.ts";
import { MAX_RETENTION_SECONDS } from "../policy.ts";

/** The SQS default: 4 days. A work queue gets a warning only if its retention is shorter. */
const DEFAULT_RETENTION_SECONDS = 345_600;

/** Checks each queue's RedrivePolicy, dead-letter queue and retention, and then the local clock. */
export async function diagnose(
  connection: BrokerConnection,
  { queues, maxAttempts, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const needs = "create the queue, or allow sqs:GetQueueUrl and sqs:GetQueueAttributes on it";
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue } of queues) {
    signal?.throwIfAborted();
    const ok = `the RedrivePolicy of '${queue}' allows all ${maxAttempts} attempts`;
    // The first check reads `[policy, retention]` for the later checks. Undefined if that fails.
    let attributes: (string | undefined)[] | undefined;
    findings.push(
      ...await runCheck(
        { check: "redrivePolicy", queue, ok, needs, failure: "error" },
        async () => {
          const names = ["RedrivePolicy", "MessageRetentionPeriod"];
          attributes = await readAttributes(connection, "inspect", queue, names);
          return redriveFaults(queue, attributes[0], maxAttempts);
        },
      ),
    );
    const { queue: target, account } = parseRedriveTarget(attributes?.[0]) ?? {};
    const hasOtherTarget = target !== undefined && target !== deadLetterQueue;
    findings.push(
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${deadLetterQueue}' exists and has the maximum retention period` +
            (hasOtherTarget ? `, or it is missing and dead letters go to '${target}'` : ""),
          needs,
        },
        async () => {
          const faults = await deadLetterFaults(connection, deadLetterQueue);
          if (faults !== undefined || hasOtherTarget) return faults ?? [];
          return [target ? missingTargetFault(target) : uncreatedQueueFault(deadLetterQueue)];
        },
      ),
    );
    if (attributes === undefined) continue;
    const [, retentionSeconds] = attributes;
    findings.push(
      ...await runCheck(
        {
          check: "retention",
          queue,
          ok: `'${queue}' retains messages for ${retentionSeconds} s, whether or not they have ` +
            "been received",
          needs,
        },
        () => retentionFaults(queue, retentionSeconds, "messages", DEFAULT_RETENTION_SECONDS),
      ),
    );
    // SQS may move messages to a different dead-letter queue than the worker uses. Check that too.
    if (!hasOtherTarget) continue;
    findings.push(
      ...await runCheck(
        {
          check: "redriveTarget",
          queue,
          ok: `the RedrivePolicy's target '${target}' exists and has the maximum retention period`,
          needs,
        },
        async () =>
          await deadLetterFaults(connection, target, account) ?? [missingTargetFault(target)],
      ),
    );
  }
  const ok = "the AWS SDK has detected no clock skew between SQS and this machine";
  return findings.concat(
    await runCheck({ check: "clock", ok, needs }, () => {
      const { clock } = connection.context;
      const startMs = clock.now();
      return skewFaults(connection.serverNowMs(), startMs, clock.now());
    }),
  );
}

/** Returns a fault if a queue's retention is unknown or is below `minSeconds`. */
function retentionFaults(
  queue: string,
  seconds: string | undefined,
  contentsLabel: string,
  minSeconds: number,
): Fault[] {
  if (!/^\d+$/.test(seconds ?? "")) {
    return [notChecked(
      `the MessageRetentionPeriod of '${queue}', which the server does not report`,
      "check the server's documentation",
    )];
  }
  if (Number(seconds) >= minSeconds) return [];
  return [{
    level: "warning",
    message: `'${queue}' deletes ${contentsLabel} after ${seconds} s`,
    cure: `set its MessageRetentionPeriod to ${MAX_RETENTION_SECONDS} (14 days)`,
  }];
}

/** Checks the retention of a dead-letter queue. Returns undefined if the queue is missing. */
async function deadLetterFaults(
  connection: BrokerConnection,
  queue: string,
  account?: string,
): Promise<Fault[] | undefined> {
  try {
    const names = ["MessageRetentionPeriod"];
    const [seconds] = await readAttributes(connection, "inspect", queue, names, account);
    return retentionFaults(queue, seconds, "dead letters", MAX_RETENTION_SECONDS);
  } catch (error) {
    if (isMissingQueue((error as Error).cause)) return undefined;
    throw error;
  }
}

/** A worker never creates the target of a RedrivePolicy. */
function missingTargetFault(queue: string): Fault {
  return {
    level: "error",
    message: `the RedrivePolicy's target '${queue}' does not exist or is not visible to these ` +
      "credentials",
    cure: "create the queue, or if it exists, allow sqs:SendMessage and sqs:GetQueueAttributes " +
      "on it",
  };
}

function uncreatedQueueFault(queue: string): Fault {
  return notChecked(
    `whether workers may create '${queue}' at the first dead letter; that queue does not exist ` +
      "yet, or is not visible to these credentials",
    "create the queue now, or allow the workers sqs:CreateQueue and sqs:SendMessage on it",
  );
}
