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
 * @param queueSettings Undefined if the queue does not exist yet. The address's defaults are then
 *   checked instead, because the broker will create the queue with them.
 */
export function lossFaults(
  queue: string,
  address: AddressSettings,
  queueSettings: QueueSettings | undefined,
): Fault[] {
  const faults: Fault[] = [];
  const addFault = (level: Fault["level"], effect: string, cure: string): void =>
    void faults.push({ level, message: `the broker ${effect}`, cure });
  // Returns a queue setting as a string, because its type varies by version. "" means unset.
  // `fallback` is the value for a queue that does not exist yet.
  const readSetting = (name: string, fallback: unknown): string =>
    String((queueSettings === undefined ? fallback : queueSettings[name]) ?? "")
      .replace(/^null$/, "");
  const recreateHint = queueSettings === undefined
    ? ""
    : ", then recreate the queue without that setting";

  const policiesWhenFull = {
    "address-full-policy": address.addressFullMessagePolicy,
    "page-full-policy": address.pageFullMessagePolicy,
    "disk-full-policy": address.diskFullMessagePolicy,
  };
  for (const [name, policy] of Object.entries(policiesWhenFull)) {
    if (policy !== "DROP") continue;
    const cure = `set ${name} to ${name === "address-full-policy" ? "PAGE or FAIL" : "FAIL"}`;
    addFault("error", `silently drops new messages while '${queue}' is full`, cure);
  }
  // This library sets no expiry on a message, so the broker applies the first of these that is set.
  const [expirySetting, delayMs] = Object.entries({
    "expiry-delay": address.expiryDelay,
    "max-expiry-delay": address.maxExpiryDelay,
    "min-expiry-delay": address.minExpiryDelay,
  }).find(([, ms = -1]) => ms >= 0) ?? [];
  if (expirySetting !== undefined && !address.noExpiry) {
    const effect = address.expiryAddress
      ? `moves messages from '${queue}' to '${address.expiryAddress}'`
      : `deletes messages from '${queue}'`;
    addFault(
      "warning",
      `${effect} after they have waited ${delayMs} ms`,
      `set ${expirySetting} to -1`,
    );
  }
  const { autoDeleteQueuesMessageCount: maxDeleted = 0, autoDeleteQueues = true } = address;
  if (maxDeleted !== 0 && readSetting("autoDelete", autoDeleteQueues) === "true") {
    const contents = maxDeleted < 0 ? "all its messages" : `up to ${maxDeleted} messages`;
    const cure = `set auto-delete-queues-message-count to 0${recreateHint}`;
    addFault("error", `deletes '${queue}' and ${contents} when the queue has no consumers`, cure);
  }
  if (readSetting("purgeOnNoConsumers", address.defaultPurgeOnNoConsumers) === "true") {
    const cure = `turn off default-purge-on-no-consumers${recreateHint}`;
    addFault("error", `deletes all messages in '${queue}' when the queue has no consumers`, cure);
  }
  const ringSize = Number(readSetting("ringSize", address.defaultRingSize) || -1);
  if (ringSize >= 0) {
    const cure = `set default-ring-size to -1${recreateHint}`;
    addFault("error", `keeps only the last ${ringSize} messages in '${queue}'`, cure);
  }
  const key = readSetting("lastValueKey", address.defaultLastValueKey);
  if (key !== "" || readSetting("lastValue", address.defaultLastValueQueue) === "true") {
    const effect = `keeps only the last message in '${queue}' ` +
      `for each value of '${key || "_AMQ_LVQ_NAME"}'`;
    addFault(
      "warning",
      effect,
      `remove default-last-value-key and default-last-value-queue${recreateHint}`,
    );
  }
  if (readSetting("durable", true) === "false") {
    addFault("error", `deletes '${queue}' on restart`, "recreate the queue as durable");
  }
  if (readSetting("enabled", true) === "false") {
    addFault("error", `silently drops messages because '${queue}' is disabled`, "enable the queue");
  }
  const filter = readSetting("filter", "");
  if (filter !== "") {
    const effect =
      `routes only messages that match the filter ${filter} to '${queue}'. Other messages ` +
      "never reach the queue, although the broker confirms them to the publisher";
    addFault(
      "warning",
      effect,
      "remove the filter, or add a queue to the address for the messages that do not match",
    );
  }
  if ([address.configDeleteQueues, address.configDeleteAddresses].includes("FORCE")) {
    const effect = `deletes '${queue}' and its messages if the queue is removed from broker.xml`;
    addFault("warning", effect, "set config-delete-queues and config-delete-addresses to OFF");
  }
  return faults;
}
