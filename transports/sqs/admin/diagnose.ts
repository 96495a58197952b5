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
import {
  missingDeadLetterQueueFault,
  parseRedriveTarget,
  readAttributes,
  redriveFaults,
} from "../receiving/queue_settings.ts";
import type { BrokerConnection } from "../connection.ts";
import { isMissingQueue } from "../errors.ts";

/** The longest retention that SQS allows: 14 days. */
const MAX_RETENTION_SECONDS = 1_209_600;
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
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${deadLetterQueue}' exists and has the maximum retention period`,
          needs,
        },
        () =>
          deadLetterFaults(connection, deadLetterQueue, {
            redriveTarget: parseRedriveTarget(attributes?.[0])?.queue,
          }),
      ),
    );
    if (attributes === undefined) continue;
    const [redrivePolicy, retentionSeconds] = attributes;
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
    const { queue: target, account } = parseRedriveTarget(redrivePolicy) ?? {};
    if (target === undefined || target === deadLetterQueue) continue;
    findings.push(
      ...await runCheck(
        {
          check: "redriveTarget",
          queue,
          ok: `the RedrivePolicy's target '${target}' exists and has the maximum retention period`,
          needs,
        },
        () => deadLetterFaults(connection, target, { account }),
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

/**
 * Returns a fault if a dead-letter queue is missing or does not have the longest retention.
 * `redriveTarget`, the queue that the RedrivePolicy names, is suggested in place of a missing one.
 */
async function deadLetterFaults(
  connection: BrokerConnection,
  queue: string,
  { account, redriveTarget }: { account?: string | undefined; redriveTarget?: string | undefined },
): Promise<Fault[]> {
  try {
    const names = ["MessageRetentionPeriod"];
    const [seconds] = await readAttributes(connection, "inspect", queue, names, account);
    return retentionFaults(queue, seconds, "dead letters", MAX_RETENTION_SECONDS);
  } catch (error) {
    if (isMissingQueue((error as Error).cause)) {
      return [missingDeadLetterQueueFault(queue, redriveTarget)];
    }
    throw error;
  }
}
