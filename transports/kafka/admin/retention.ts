/**
 * Finds the topic settings that can make Kafka lose unread records, for `diagnose.ts`.
 *
 * @module
 */

import { type Fault, notChecked } from "@bq/core/transport";

/** Kafka's default of 7 days. A work topic with a shorter retention gets a warning. */
const DEFAULT_RETENTION_MS = 604_800_000;
/** A Kafka-compatible service may omit some of these, which are then reported as not checked. */
const CHECKED_SETTINGS = [
  "retention.ms",
  "retention.bytes",
  "cleanup.policy",
  "unclean.leader.election.enable",
];

/**
 * Warns of retention and leader election settings that can lose records, and of unreported ones.
 *
 * @param role Selects the rule for `retention.ms`. The `work` topic, which workers consume, should
 *   keep at least the default, and dead letters should stay forever. A `tier`, in which retries
 *   wait, has no rule here, because `admin.ts` compares its retention with the delays.
 */
export function retentionFaults(
  topic: string,
  settings: ReadonlyMap<string, string>,
  role: "work" | "tier" | "deadLetters",
): Fault[] {
  const faults: Fault[] = [];
  const warn = (problem: string, cure: string): void =>
    void faults.push({ level: "warning", message: `the topic '${topic}' ${problem}`, cure });
  // -1 means unlimited. A setting that is not reported is treated the same way.
  const [retentionMs, retentionBytes] = ["retention.ms", "retention.bytes"].map((name) =>
    Number(settings.get(name) || -1)
  ) as [number, number];
  if (role === "deadLetters" && retentionMs >= 0) {
    warn(`deletes dead letters after ${retentionMs} ms`, "set retention.ms=-1");
  }
  if (role === "work" && retentionMs >= 0 && retentionMs < DEFAULT_RETENTION_MS) {
    warn(
      `deletes messages after ${retentionMs} ms, even if no worker has read them`,
      `set retention.ms to at least ${DEFAULT_RETENTION_MS} (7 days)`,
    );
  }
  if (retentionBytes >= 0) {
    warn(
      "deletes a partition's oldest records, even unread ones, once the partition exceeds " +
        `${retentionBytes} bytes`,
      "set retention.bytes=-1",
    );
  }
  if (settings.get("unclean.leader.election.enable") === "true") {
    warn(
      "allows an out-of-sync replica to become leader, which can lose confirmed records",
      "set unclean.leader.election.enable=false",
    );
  }
  const unreported = CHECKED_SETTINGS.filter((name) => !settings.get(name));
  if (unreported.length === 0) return faults;
  const what = `${unreported.join(", ")} of the topic '${topic}', which the broker does not report`;
  return [...faults, notChecked(what, "check these settings in your Kafka provider's console")];
}
