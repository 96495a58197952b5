/**
 * Finds the settings that make Artemis delete a queue or discard its messages, for `diagnose.ts`.
 *
 * @module
 */

import type { Fault } from "@bq/core/transport";
import type { AddressSettings, QueueSettings } from "../connecting/settings.ts";

/**
 * Returns a fault for each setting of a queue, or of its address, that can lose messages.
 *
 * @param existing The queue's own settings, or undefined if it does not exist yet. The address's
 *   defaults are then checked instead, because the broker will create the queue with them.
 */
export function lossFaults(
  queue: string,
  address: AddressSettings,
  existing: QueueSettings | undefined,
): Fault[] {
  const faults: Fault[] = [];
  const report = (level: Fault["level"], effect: string, cure: string): void =>
    void faults.push({ level, message: `the broker ${effect}`, cure });
  // Returns a queue setting as a string, because its type varies by version. "" means unset.
  const setting = (name: string, fallback: unknown): string =>
    String((existing === undefined ? fallback : existing[name]) ?? "").replace(/^null$/, "");
  const recreateHint = existing === undefined ? "" : ", and create the queue again without it";

  const fullPolicies = {
    "address-full-policy": address.addressFullMessagePolicy,
    "page-full-policy": address.pageFullMessagePolicy,
    "disk-full-policy": address.diskFullMessagePolicy,
  };
  for (const [name, policy] of Object.entries(fullPolicies)) {
    if (policy !== "DROP") continue;
    const cure = `set ${name} to ${name === "address-full-policy" ? "PAGE or FAIL" : "FAIL"}`;
    report("error", `confirms and drops new messages while '${queue}' is full`, cure);
  }
  // This library sets no expiry on a message, so the broker applies the first of these that is set.
  const [expirySetting, delayMs] = Object.entries({
    "expiry-delay": address.expiryDelay,
    "max-expiry-delay": address.maxExpiryDelay,
    "min-expiry-delay": address.minExpiryDelay,
  }).find(([, ms = -1]) => ms >= 0) ?? [];
  if (expirySetting !== undefined && !address.noExpiry) {
    const effect = address.expiryAddress
      ? `moves messages of '${queue}' to '${address.expiryAddress}'`
      : `deletes messages of '${queue}'`;
    report("warning", `${effect} that wait for ${delayMs} ms`, `set ${expirySetting} to -1`);
  }
  const { autoDeleteQueuesMessageCount: count = 0, autoDeleteQueues = true } = address;
  if (count !== 0 && setting("autoDelete", autoDeleteQueues) === "true") {
    const contents = count < 0 ? "all its messages" : `up to ${count} messages`;
    const cure = `set auto-delete-queues-message-count to 0${recreateHint}`;
    report("error", `deletes '${queue}' with ${contents} while it has no consumer`, cure);
  }
  if (setting("purgeOnNoConsumers", address.defaultPurgeOnNoConsumers) === "true") {
    const cure = `turn off default-purge-on-no-consumers${recreateHint}`;
    report("error", `deletes all messages of '${queue}' while it has no consumer`, cure);
  }
  const ringSize = Number(setting("ringSize", address.defaultRingSize) || -1);
  if (ringSize >= 0) {
    const cure = `set default-ring-size to -1${recreateHint}`;
    report("error", `keeps only the last ${ringSize} messages of '${queue}'`, cure);
  }
  const key = setting("lastValueKey", address.defaultLastValueKey);
  if (key !== "" || setting("lastValue", address.defaultLastValueQueue) === "true") {
    const effect = `keeps only the last message of '${queue}' for each '${key || "_AMQ_LVQ_NAME"}'`;
    report(
      "warning",
      effect,
      `remove default-last-value-key and default-last-value-queue${recreateHint}`,
    );
  }
  if (setting("durable", true) === "false") {
    report("error", `deletes '${queue}' at a restart`, "create it again as a durable queue");
  }
  if (setting("enabled", true) === "false") {
    report("error", `confirms and drops messages, as '${queue}' is disabled`, "enable the queue");
  }
  const filter = setting("filter", "");
  if (filter !== "") {
    const effect =
      `gives '${queue}' only the messages that match ${filter}, and confirms the others too`;
    report("warning", effect, "remove the filter, or give the address a queue for the others");
  }
  if ([address.configDeleteQueues, address.configDeleteAddresses].includes("FORCE")) {
    const effect = `deletes '${queue}' with its messages when it is taken out of broker.xml`;
    report("warning", effect, "set config-delete-queues and config-delete-addresses to OFF");
  }
  return faults;
}
