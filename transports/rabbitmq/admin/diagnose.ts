/**
 * The RabbitMQ checks of `bq doctor`. They find settings that lose or stall messages, and never
 * declare anything. The checks of policies, the queue limit and alarms need the management API, and
 * report "not checked" without it.
 *
 * @module
 */

import {
  type DiagnoseOptions,
  type Fault,
  type Finding,
  notChecked,
  runCheck,
} from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import { byteLimitFault } from "../publishing/byte_limit.ts";
import { delayQueuesOf } from "../publishing/delays.ts";
import type { Alarm, Management, QueueDescription } from "../connecting/management.ts";
import type { ResolvedOptions } from "../options.ts";
import { type DeliveryCounts, policyFaults } from "./policy_faults.ts";

const MANAGEMENT_HINT =
  "set 'managementUrl' (management_url= in a tool's broker URL), and use a RabbitMQ user with " +
  "the 'management' tag";

/** Advice for an alarm, keyed by the first word of its resource. */
const ALARM_REMEDIES: Readonly<Record<string, string>> = {
  disk: "free disk space on that node, or correct its 'disk_free_limit'",
  memory: "let workers drain the queues, add memory, or raise 'vm_memory_high_watermark'",
};

export interface DiagnoseSetup {
  /** Queries queues over AMQP. */
  readonly admin: Queues;
  readonly management: Management | undefined;
  readonly options: ResolvedOptions;
  readonly counts: DeliveryCounts;
}

/** Checks each queue, its dead-letter queue and its delay queues, and then the broker. */
export async function diagnose(
  { admin, management, options, counts }: DiagnoseSetup,
  { queues, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { declare, receive } = options;
  let cachedQueueNames: Promise<Set<string>> | undefined;
  const listQueueNames = (): Promise<Set<string>> =>
    cachedQueueNames ??= Array.fromAsync(management!.queues(signal), ({ name }) => name)
      .then((names) => new Set(names));
  // The advice that `runCheck` gives if a check throws.
  const needs = "give the user a permission on this queue in the virtual host";
  const mayDeclare = declare !== false && declare !== "passive";
  const missingQueueFault = (queue: string): Fault => ({
    level: mayDeclare ? "warning" : "error",
    message: `the queue '${queue}' does not exist${
      mayDeclare ? " yet" : ", and the 'queues' option disables automatic declaration"
    }`,
    cure: mayDeclare
      ? "check the queue's name and the virtual host; the queue is declared on first use"
      : "declare it",
  });
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue: dlq } of queues) {
    signal?.throwIfAborted();
    // The "policies" check sets this, so that `byteLimitFault` below needs no second request.
    let workQueue: QueueDescription | undefined;
    findings.push(
      ...await runCheck(
        { check: "queue", queue, ok: `'${queue}' exists`, needs, failure: "error" },
        async () => {
          const state = await admin.describe(queue);
          if (state === undefined) return [missingQueueFault(queue)];
          // A worker that polls with `basic.get` does not appear in the consumer count.
          if (state.ready === 0 || state.consumers !== 0 || receive === "get") return [];
          const message = `'${queue}' has no consumer, but ${state.ready} ${
            state.ready === 1 ? "message is" : "messages are"
          } waiting`;
          return [{ level: "warning", message, cure: "start a worker" }];
        },
      ),
      ...await runCheck(
        { check: "deadLetterQueue", queue, ok: `'${dlq}' exists`, needs, failure: "error" },
        async () => {
          if (await admin.describe(dlq) !== undefined) return [];
          if (!mayDeclare) return [missingQueueFault(dlq)];
          return [notChecked(
            `the policy of '${dlq}' and whether workers may declare that queue, because it does ` +
              "not exist yet",
            "declare the queue now, or give the workers the 'configure' permission on it",
          )];
        },
      ),
      ...await runCheck(
        {
          check: "policies",
          queue,
          ok: `no queue argument or policy deletes messages from '${queue}' or from its existing ` +
            "dead-letter and delay queues",
          needs: MANAGEMENT_HINT,
        },
        async () => {
          if (management === undefined) {
            const uncheckedSettings =
              `the TTL, expiry, length limit and durability of '${queue}' and '${dlq}', which ` +
              "AMQP does not report";
            return [notChecked(uncheckedSettings, MANAGEMENT_HINT)];
          }
          const existingNames = await listQueueNames();
          if (!existingNames.has(queue)) {
            return [
              notChecked(
                `the policy of '${queue}', because the queue does not exist`,
                "declare it",
              ),
            ];
          }
          const faults: Fault[] = [];
          for (const name of new Set([queue, dlq, ...delayQueuesOf(queue)])) {
            const details = existingNames.has(name) ? await management.queue(name) : undefined;
            if (name === queue) workQueue = details;
            const role = name === queue ? "work" : name === dlq ? "deadLetters" : "delay";
            if (details !== undefined) faults.push(...policyFaults(details, role, counts));
          }
          return faults;
        },
      ),
    );
    const lateRetryFault = byteLimitFault(queue, options, workQueue);
    if (lateRetryFault !== undefined) {
      findings.push({ check: "lateRetries", queue, ...lateRetryFault });
    }
  }
  findings.push(
    ...await runCheck(
      {
        check: "queueLimit",
        ok: "the virtual host has room for more queues",
        needs: MANAGEMENT_HINT,
      },
      async () => {
        if (management === undefined) {
          return [notChecked("the virtual host's 'max-queues' limit", MANAGEMENT_HINT)];
        }
        const maxQueues = await management.maxQueues();
        if (maxQueues === Infinity || (await listQueueNames()).size < maxQueues) return [];
        return [{
          level: "error",
          message: `the virtual host has reached its max-queues limit of ${maxQueues}, so ` +
            "dead-letter queues and delay queues cannot be declared",
          cure: "raise the limit, or delete queues",
        }];
      },
    ),
    ...await runCheck(
      { check: "alarms", ok: "no node is short of memory or disk space", needs: MANAGEMENT_HINT },
      async () =>
        (await management?.alarms())?.map(alarmFault) ??
          [notChecked("whether a node is short of memory or disk space", MANAGEMENT_HINT)],
    ),
  );
  if (management !== undefined) return findings;
  // Without the API, a policy that lowers a quorum queue's delivery limit would go unnoticed.
  const args = typeof declare === "object" ? declare.arguments : {};
  if (args["x-queue-type"] !== "quorum" || args["x-delivery-limit"] !== undefined) {
    return findings;
  }
  return [...findings, {
    level: "warning",
    check: "deliveryLimit",
    unchecked: true,
    message:
      "a quorum queue's delivery limit cannot be read over AMQP, so it may be lower than the " +
      `workers assume. A worker gives up on a message after ${counts.giveUpAt} deliveries. If ` +
      "the limit is lower than that, the broker deletes the message before the worker gives up",
    cure: "if a policy sets 'delivery-limit', tell the workers the limit: set " +
      "'x-delivery-limit' to the same value in the 'arguments' option",
  }];
}

function alarmFault({ node, resource }: Alarm): Fault {
  const cure = ALARM_REMEDIES[resource.split(" ")[0]!];
  const message = `the node '${node}' has a ${resource} alarm`;
  return cure === undefined
    ? { level: "warning", message, cure: "check that node's log" }
    : { level: "error", message: `${message}, so the broker is blocking all publishes`, cure };
}
