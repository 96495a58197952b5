/**
 * Implements the transport's `diagnose`: read-only checks for topic settings and permissions that
 * lose or stall messages. They cover each queue's own topic (the _work topic_), the topics in which
 * its retries wait (the _tiers_), and its dead-letter topic.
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
import { compactionFaults, countQueue, findTopicFaults, type TopicFault } from "./admin.ts";
import type { KafkaClient } from "../client.ts";
import { brokerSettingAdvice } from "../errors.ts";
import { toTopicName } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { retentionFaults } from "./retention.ts";
import { retryTopic } from "../tiers/choose_tier.ts";

const PERMISSION_ADVICE =
  "grant the user Describe and DescribeConfigs on the topics, and Describe on the group";

/** Checks each queue's topics, and that the group's offsets can be read. */
export async function diagnose(
  client: KafkaClient,
  options: ResolvedOptions,
  { queues, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { prefix, groupId } = options;
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue } of queues) {
    signal?.throwIfAborted();
    const topic = toTopicName(prefix, queue);
    findings.push(
      ...await runKafkaCheck(
        {
          check: "topics",
          queue,
          ok: `the topics of '${queue}' exist and keep their messages`,
        },
        () => checkWorkTopicAndTiers(client, options, queue),
      ),
      ...await runKafkaCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${deadLetterQueue}' exists and keeps its dead letters`,
        },
        () => checkDeadLetterTopic(client, prefix, deadLetterQueue),
      ),
      ...await runKafkaCheck(
        {
          check: "permissions",
          queue,
          ok: `the offsets of the group '${groupId}' can be read`,
          failure: "error",
        },
        // Counting the queue reads the group's offsets. Only the success of that read matters.
        () => countQueue(client, options, topic, 0).then(() => []),
      ),
    );
  }
  return [...findings, {
    check: "offsets",
    ...notChecked(
      `the broker's offsets.retention.minutes. If no member of the group '${groupId}' reads a ` +
        "topic for that many minutes, Kafka deletes the group's offsets for the topic, even " +
        "while workers run on other topics. Every message still in the topic is then handled " +
        "again. Removed dead letters can also reappear if another SDK or Kafka's own tools " +
        "removed them (see docs/brokers/kafka.md#removed-dead-letters)",
      "keep offsets.retention.minutes at least as long as the retention of the work topics and " +
        "retry tiers; both default to 7 days",
    ),
  }];
}

/**
 * Runs one check. If it throws, the remedy is the broker setting that the error points to, or else
 * to grant the permissions that the checks need.
 */
async function runKafkaCheck(
  check: Omit<Parameters<typeof runCheck>[0], "needs">,
  find: () => Promise<Fault[] | string>,
): Promise<Finding[]> {
  const result = find();
  const settingAdvice = await result.then(() => undefined, brokerSettingAdvice);
  return await runCheck({ ...check, needs: settingAdvice ?? PERMISSION_ADVICE }, () => result);
}

/**
 * Returns the faults of a work topic and its tiers. If there are none but the retention is limited,
 * returns a sentence that says so, which `runCheck` shows in place of the `ok` text.
 */
async function checkWorkTopicAndTiers(
  client: KafkaClient,
  { tiersMs: retryTiersMs, prefix }: ResolvedOptions,
  queue: string,
): Promise<Fault[] | string> {
  const workTopic = toTopicName(prefix, queue);
  const setupFaults = await findTopicFaults(client, [queue], {
    retryTiersMs,
    prefix,
    deadLetter: false,
  });
  const topics = [workTopic, ...retryTiersMs.map((_, index) => retryTopic(workTopic, index + 1))]
    .filter((topic) =>
      !setupFaults.some((fault) => fault.topic === topic && fault.code === "missing")
    );
  const configs = topics.length === 0 ? undefined : await client.configs(topics);
  const faults = [
    ...setupFaults.map(toFault),
    ...topics.flatMap((topic) =>
      retentionFaults(
        topic,
        configs?.get(topic) ?? new Map(),
        topic === workTopic ? "work" : "tier",
      )
    ),
    ...await checkForExtraTier(client, retryTopic(workTopic, retryTiersMs.length + 1)),
  ];
  // Negative if the retention is unlimited, and NaN if the broker does not report it.
  const days = Math.floor(Number(configs?.get(workTopic)?.get("retention.ms")) / 86_400_000);
  if (faults.length > 0 || !(days > 0)) return faults;
  return `the topics of '${queue}' exist, and '${workTopic}' keeps messages for ${days} days, ` +
    "whether or not they have been read";
}

function toFault({ code, message, cure }: TopicFault): Fault {
  return { level: code === "createTime" ? "warning" : "error", message, cure };
}

/** Warns if `topic`, the tier after the last configured one, exists, as its records go unseen. */
async function checkForExtraTier(client: KafkaClient, topic: string): Promise<Fault[]> {
  if (!(await client.partitions([topic])).has(topic)) return [];
  return [{
    level: "warning",
    message:
      `the topic '${topic}' is a retry tier (a topic where retried and delayed messages wait), ` +
      "but this client is configured with fewer tiers, so the client does not see the topic's " +
      "messages",
    cure: "configure the same retry tiers in every program, with the option 'retryTiersMs' or " +
      "with tiers= in the broker URL",
  }];
}

async function checkDeadLetterTopic(
  client: KafkaClient,
  prefix: string,
  queue: string,
): Promise<Fault[]> {
  const topic = toTopicName(prefix, queue);
  if (!(await client.partitions([topic])).has(topic)) {
    return [notChecked(
      `whether workers may create the topic '${topic}', which does not exist yet. A worker ` +
        "creates it for the first dead letter",
      "create the topic now, or give the workers the rights Create and Write on it",
    )];
  }
  const settings = (await client.configs([topic])).get(topic) ?? new Map<string, string>();
  return [
    ...compactionFaults(topic, settings).map(toFault),
    ...retentionFaults(topic, settings, "deadLetters"),
  ];
}
