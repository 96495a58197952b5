/**
 * Checks RabbitMQ queues for what loses or stalls messages. It declares nothing.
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

const MANAGEMENT =
  "set 'managementUrl' (management_url= in the URL of a tool), for a user with the tag 'management'";

/** By the first word of the resource. */
const ALARM_CURES: Readonly<Record<string, string>> = {
  disk: "free disk space on that node, or correct its 'disk_free_limit'",
  memory: "let workers drain the queues, add memory, or raise 'vm_memory_high_watermark'",
};

/** The parts that the checks work with. */
export interface DiagnoseSetup {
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
  let listing: Promise<Set<string>> | undefined;
  const names = (): Promise<Set<string>> =>
    listing ??= Array.fromAsync(management!.queues(signal), ({ name }) => name)
      .then((all) => new Set(all));
  const needs = "give the user a permission on this queue in the virtual host";
  const declares = declare !== false && declare !== "passive";
  const missing = (queue: string): Fault => ({
    level: declares ? "warning" : "error",
    message: `the queue '${queue}' does not exist${
      declares ? " yet" : ", and these settings declare no queue"
    }`,
    cure: declares
      ? "check its name and the virtual host; its first use declares it"
      : "declare it",
  });
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue: dead } of queues) {
    signal?.throwIfAborted();
    let described: QueueDescription | undefined;
    findings.push(
      ...await runCheck(
        { check: "queue", queue, ok: `'${queue}' exists`, needs, failure: "error" },
        async () => {
          const found = await admin.describe(queue);
          if (found === undefined) return [missing(queue)];
          // A worker that polls is not a consumer.
          if (found.ready === 0 || found.consumers !== 0 || receive === "get") return [];
          const message = `'${queue}' has no consumer, and ${found.ready} waiting`;
          return [{ level: "warning", message, cure: "start a worker" }];
        },
      ),
      ...await runCheck(
        { check: "deadLetterQueue", queue, ok: `'${dead}' exists`, needs, failure: "error" },
        async () => {
          if (await admin.describe(dead) !== undefined) return [];
          if (!declares) return [missing(dead)];
          return [notChecked(
            `the policy of '${dead}', which does not exist yet, and whether a worker may declare ` +
              "it",
            "declare it now, or give the workers the permission 'configure' on it",
          )];
        },
      ),
      ...await runCheck(
        {
          check: "policies",
          queue,
          ok:
            `no argument and no policy deletes messages of '${queue}', or of the dead-letter and delay queues that it has`,
          needs: MANAGEMENT,
        },
        async () => {
          if (management === undefined) {
            const what =
              `the TTL, expiry, length limit and durability of '${queue}' and '${dead}', which ` +
              "AMQP does not report";
            return [notChecked(what, MANAGEMENT)];
          }
          const existing = await names();
          if (!existing.has(queue)) {
            return [notChecked(`the policy of '${queue}', which does not exist`, "declare it")];
          }
          const faults: Fault[] = [];
          for (const name of new Set([queue, dead, ...delayQueuesOf(queue)])) {
            const found = existing.has(name) ? await management.queue(name) : undefined;
            if (name === queue) described = found;
            const role = name === queue ? "work" : name === dead ? "deadLetters" : "delay";
            if (found !== undefined) faults.push(...policyFaults(found, role, counts));
          }
          return faults;
        },
      ),
    );
    const late = byteLimitFault(queue, options, described);
    if (late !== undefined) findings.push({ check: "lateRetries", queue, ...late });
  }
  findings.push(
    ...await runCheck(
      { check: "queueLimit", ok: "the virtual host has room for more queues", needs: MANAGEMENT },
      async () => {
        if (management === undefined) {
          return [notChecked("the limit 'max-queues' of the virtual host", MANAGEMENT)];
        }
        const max = await management.maxQueues();
        if (max === Infinity || (await names()).size < max) return [];
        return [{
          level: "error",
          message:
            `the virtual host has reached its max-queues of ${max}, so no dead-letter queue and no delay queue can be declared`,
          cure: "raise the limit, or delete queues",
        }];
      },
    ),
    ...await runCheck(
      { check: "alarms", ok: "no node is short of memory or disk space", needs: MANAGEMENT },
      async () =>
        (await management?.alarms())?.map(alarmFault) ??
          [notChecked("whether a node is short of memory or disk space", MANAGEMENT)],
    ),
  );
  if (management !== undefined) return findings;
  const given = typeof declare === "object" ? declare.arguments : {};
  if (given["x-queue-type"] !== "quorum" || given["x-delivery-limit"] !== undefined) {
    return findings;
  }
  const ends = `gives up on a message after ${counts.last} deliveries`;
  return [...findings, {
    level: "warning",
    check: "deliveryLimit",
    unchecked: true,
    message:
      `a client cannot read the delivery limit of a quorum queue, and a worker ${ends}; at a lower limit the broker deletes the message first`,
    cure:
      "if a policy sets 'delivery-limit', give the same number as 'x-delivery-limit' in 'arguments'",
  }];
}

function alarmFault({ node, resource }: Alarm): Fault {
  const cure = ALARM_CURES[resource.split(" ")[0]!];
  const message = `the node '${node}' has a ${resource} alarm`;
  return cure === undefined
    ? { level: "warning", message, cure: "read the log of that node" }
    : { level: "error", message: `${message}, so the broker blocks all publishes`, cure };
}
