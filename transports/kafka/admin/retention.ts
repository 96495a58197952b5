/**
 * Finds the settings with which a topic deletes unread records.
 *
 * @module
 */

import { type Fault, notChecked } from "@bq/core/transport";

/** Kafka's default retention, in milliseconds. A work topic with less has been shortened. */
const DEFAULT_RETENTION_MS = 604_800_000;
/** A service that speaks Kafka may leave out some of these. */
const NEEDED = [
  "retention.ms",
  "retention.bytes",
  "cleanup.policy",
  "unclean.leader.election.enable",
];

/**
 * Returns the faults of one topic.
 *
 * @param role The time of a tier is compared with its delay elsewhere. Dead letters should stay forever.
 */
export function retentionFaults(
  topic: string,
  settings: ReadonlyMap<string, string>,
  role: "work" | "tier" | "deadLetters",
): Fault[] {
  const faults: Fault[] = [];
  const warn = (does: string, cure: string): void =>
    void faults.push({ level: "warning", message: `the topic '${topic}' ${does}`, cure });
  const [ms, bytes] = ["retention.ms", "retention.bytes"].map((name) =>
    Number(settings.get(name) || -1)
  ) as [number, number];
  if (role === "deadLetters" && ms >= 0) {
    warn(`deletes dead letters after ${ms} ms`, "set retention.ms=-1");
  }
  if (role === "work" && ms >= 0 && ms < DEFAULT_RETENTION_MS) {
    warn(
      `deletes messages after ${ms} ms, also those that no worker has read`,
      `set retention.ms to ${DEFAULT_RETENTION_MS}, which is 7 days, or more`,
    );
  }
  if (bytes >= 0) {
    warn(
      `deletes the oldest records of a partition beyond ${bytes} bytes, read or not`,
      "set retention.bytes=-1",
    );
  }
  if (settings.get("unclean.leader.election.enable") === "true") {
    warn(
      "can elect a leader that lacks confirmed records, which are then lost",
      "set unclean.leader.election.enable=false",
    );
  }
  const untold = NEEDED.filter((name) => !settings.get(name));
  if (untold.length === 0) return faults;
  const what = `${untold.join(", ")} of the topic '${topic}', which the broker does not report`;
  return [...faults, notChecked(what, "look them up in the console of the service")];
}
