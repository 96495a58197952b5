/**
 * Checks the Kafka topics of queues for what loses or stalls messages. It only reads.
 *
 * @module
 */

import { type DiagnoseOptions, type Fault, type Finding, runCheck } from "@bq/core/transport";
import { compactions, findFaults, missingTopic, sizeOf, type TopicFinding } from "./admin.ts";
import type { KafkaClient } from "./client.ts";
import { topicOf } from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import { retryTopic } from "./tiers/choose_tier.ts";

const CREATE = "create it, for instance with createTopics() of @bq/kafka";

/** Checks the topics of each queue, and that its offsets can be read. */
export async function diagnose(
  client: KafkaClient,
  options: ResolvedOptions,
  { queues, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { tiersMs: retryTiersMs, prefix, groupId } = options;
  const needs =
    "give the user Describe and DescribeConfigs on the topics, and Describe on the group";
  const findings: Finding[] = [];
  for (const { queue, deadLetterQueue } of queues) {
    signal?.throwIfAborted();
    const topic = topicOf(prefix, queue);
    findings.push(
      ...await runCheck(
        {
          check: "topics",
          queue,
          ok: `the topics of '${queue}' exist and keep their messages`,
          needs,
        },
        async () => [
          ...(await findFaults(client, [queue], { retryTiersMs, prefix, deadLetter: false })).map(
            faultOf,
          ),
          ...await unknownTier(client, retryTopic(topic, retryTiersMs.length + 1)),
        ],
      ),
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${deadLetterQueue}' exists and keeps its records`,
          needs,
        },
        () => deadLetterFaults(client, topicOf(prefix, deadLetterQueue)),
      ),
      ...await runCheck(
        {
          check: "permissions",
          queue,
          ok: `the offsets of the group '${groupId}' can be read`,
          needs,
          failure: "error",
        },
        () => sizeOf(client, options, topic, 0).then(() => []),
      ),
    );
  }
  return findings;
}

/** The message of a topic's fault ends with its cure. */
function faultOf({ code, message }: TopicFinding): Fault {
  if (code === "missing") return { level: "error", message, cure: CREATE };
  const end = message.lastIndexOf("; ");
  const level = code === "createTime" ? "warning" : "error";
  return { level, message: message.slice(0, end), cure: message.slice(end + 2) };
}

async function unknownTier(client: KafkaClient, topic: string): Promise<Fault[]> {
  if (!(await client.partitions([topic])).has(topic)) return [];
  return [{
    level: "warning",
    message:
      `the topic '${topic}' exists, and these settings have no such tier, so they do not see its messages`,
    cure: "use the same tiers in all programs: 'retryTiersMs', or tiers= in the URL of a tool",
  }];
}

async function deadLetterFaults(client: KafkaClient, topic: string): Promise<Fault[]> {
  if (!(await client.partitions([topic])).has(topic)) return [faultOf(missingTopic(topic))];
  const settings = (await client.configs([topic])).get(topic) ?? new Map<string, string>();
  const faults = compactions(topic, settings).map(faultOf);
  const retentionMs = Number(settings.get("retention.ms") ?? -1);
  if (retentionMs < 0) return faults;
  const message = `the topic '${topic}' deletes dead letters after ${retentionMs} ms`;
  return [...faults, { level: "warning", message, cure: "set retention.ms=-1" }];
}
