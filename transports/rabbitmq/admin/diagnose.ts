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

const PERMISSION_HINT = "give the user a permission on this queue in the virtual host";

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

interface CheckContext extends DiagnoseSetup {
  /** Needs `management`. All checks share one listing. */
  listQueueNames(): Promise<Set<string>>;
}

/** Checks each queue, its dead-letter queue and its delay queues, and then the broker. */
export async function diagnose(
  setup: DiagnoseSetup,
  { queues, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { management, options } = setup;
  let cachedQueueNames: Promise<Set<string>> | undefined;
  const listQueueNames = (): Promise<Set<string>> =>
    cachedQueueNames ??= Array.fromAsync(management!.queues(signal), ({ name }) => name)
      .then((names) => new Set(names));
  const context: CheckContext = { ...setup, listQueueNames };
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue } of queues) {
    signal?.throwIfAborted();
    // `checkPolicies` fills this, so that `byteLimitFault` needs no second request.
    const descriptions = new Map<string, QueueDescription | undefined>();
    findings.push(
      ...await checkQueue(context, queue),
      ...await checkDeadLetterQueue(context, queue, deadLetterQueue),
      ...await checkPolicies(context, queue, deadLetterQueue, descriptions),
    );
    const lateRetryFault = byteLimitFault(queue, options, descriptions.get(queue));
    if (lateRetryFault !== undefined) {
      findings.push({ check: "lateRetries", queue, ...lateRetryFault });
    }
  }
  return [
    ...findings,
    ...await checkQueueLimit(context),
    ...await checkAlarms(context),
    ...checkDeliveryLimit(context),
  ];
}

function checkQueue({ admin, options }: CheckContext, queue: string): Promise<Finding[]> {
  const ok = `'${queue}' exists`;
  return runCheck(
    { check: "queue", queue, ok, needs: PERMISSION_HINT, failure: "error" },
    async () => {
      const state = await admin.describe(queue);
      if (state === undefined) return [missingQueueFault(queue, options)];
      // A worker that polls with `basic.get` does not appear in the consumer count.
      if (state.ready === 0 || state.consumers !== 0 || options.receive === "get") return [];
      const message = `'${queue}' has no consumer, but ${state.ready} ${
        state.ready === 1 ? "message is" : "messages are"
      } waiting`;
      return [{ level: "warning", message, cure: "start a worker" }];
    },
  );
}

function checkDeadLetterQueue(
  { admin, options }: CheckContext,
  queue: string,
  dlq: string,
): Promise<Finding[]> {
  const ok = `'${dlq}' exists`;
  return runCheck(
    { check: "deadLetterQueue", queue, ok, needs: PERMISSION_HINT, failure: "error" },
    async () => {
      if (await admin.describe(dlq) !== undefined) return [];
      if (!declaresQueues(options)) return [missingQueueFault(dlq, options)];
      return [notChecked(
        `the policy of '${dlq}' and whether workers may declare that queue, because it does ` +
          "not exist yet",
        "declare the queue now, or give the workers the 'configure' permission on it",
      )];
    },
  );
}

/** Also adds each queue that it reads to `descriptions`, even if a later request fails. */
function checkPolicies(
  { management, counts, listQueueNames }: CheckContext,
  queue: string,
  dlq: string,
  descriptions: Map<string, QueueDescription | undefined>,
): Promise<Finding[]> {
  const ok = `no queue argument or policy deletes messages from '${queue}' or from its existing ` +
    "dead-letter and delay queues";
  return runCheck({ check: "policies", queue, ok, needs: MANAGEMENT_HINT }, async () => {
    if (management === undefined) {
      const uncheckedSettings =
        `the TTL, expiry, length limit and durability of '${queue}' and '${dlq}', which ` +
        "AMQP does not report";
      return [notChecked(uncheckedSettings, MANAGEMENT_HINT)];
    }
    const existingNames = await listQueueNames();
    if (!existingNames.has(queue)) {
      return [
        notChecked(`the policy of '${queue}', because the queue does not exist`, "declare it"),
      ];
    }
    const faults: Fault[] = [];
    for (const name of new Set([queue, dlq, ...delayQueuesOf(queue)])) {
      const details = existingNames.has(name) ? await management.queue(name) : undefined;
      descriptions.set(name, details);
      const role = name === queue ? "work" : name === dlq ? "deadLetters" : "delay";
      if (details !== undefined) faults.push(...policyFaults(details, role, counts));
    }
    return faults;
  });
}

function checkQueueLimit({ management, listQueueNames }: CheckContext): Promise<Finding[]> {
  const ok = "the virtual host has room for more queues";
  return runCheck({ check: "queueLimit", ok, needs: MANAGEMENT_HINT }, async () => {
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
  });
}

function checkAlarms({ management }: CheckContext): Promise<Finding[]> {
  const ok = "no node is short of memory or disk space";
  return runCheck({ check: "alarms", ok, needs: MANAGEMENT_HINT }, async () => {
    const alarms = await management?.alarms();
    return alarms?.map(alarmFault) ??
      [notChecked("whether a node is short of memory or disk space", MANAGEMENT_HINT)];
  });
}

/** Without the API, a policy that lowers a quorum queue's delivery limit would go unnoticed. */
function checkDeliveryLimit({ management, options: { declare }, counts }: CheckContext): Finding[] {
  if (management !== undefined) return [];
  const args = typeof declare === "object" ? declare.arguments : {};
  if (args["x-queue-type"] !== "quorum" || args["x-delivery-limit"] !== undefined) return [];
  return [{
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

function declaresQueues({ declare }: ResolvedOptions): boolean {
  return declare !== false && declare !== "passive";
}

function missingQueueFault(queue: string, options: ResolvedOptions): Fault {
  const mayDeclare = declaresQueues(options);
  return {
    level: mayDeclare ? "warning" : "error",
    message: `the queue '${queue}' does not exist${
      mayDeclare ? " yet" : ", and the 'queues' option disables automatic declaration"
    }`,
    cure: mayDeclare
      ? "check the queue's name and the virtual host; the queue is declared on first use"
      : "declare it",
  };
}

function alarmFault({ node, resource }: Alarm): Fault {
  const cure = ALARM_REMEDIES[resource.split(" ")[0]!];
  const message = `the node '${node}' has a ${resource} alarm`;
  return cure === undefined
    ? { level: "warning", message, cure: "check that node's log" }
    : { level: "error", message: `${message}, so the broker is blocking all publishes`, cure };
}
