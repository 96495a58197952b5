/**
 * Finds the settings with which Artemis deletes a queue or its messages.
 *
 * @module
 */

import type { Fault } from "@bq/core/transport";
import type { AddressSettings, QueueSettings } from "../connecting/settings.ts";

/**
 * Returns the faults of a queue and its address.
 *
 * @param own Undefined for a queue that does not exist yet, which will get the defaults of the address.
 */
export function lossFaults(
  queue: string,
  address: AddressSettings,
  own: QueueSettings | undefined,
): Fault[] {
  const faults: Fault[] = [];
  const add = (level: Fault["level"], does: string, cure: string): void =>
    void faults.push({ level, message: `the broker ${does}`, cure });
  const valueOf = (name: string, byDefault: unknown): string =>
    String((own === undefined ? byDefault : own[name]) ?? "").replace(/^null$/, "");
  const anew = own === undefined ? "" : ", and create the queue again without it";

  const whenFull = {
    "address-full-policy": address.addressFullMessagePolicy,
    "page-full-policy": address.pageFullMessagePolicy,
    "disk-full-policy": address.diskFullMessagePolicy,
  };
  for (const [name, policy] of Object.entries(whenFull)) {
    if (policy !== "DROP") continue;
    const cure = `set ${name} to ${name === "address-full-policy" ? "PAGE or FAIL" : "FAIL"}`;
    add("error", `confirms and drops new messages while '${queue}' is full`, cure);
  }
  // A message of this library has no expiry, so it gets the first of these that is set.
  const [expiry, delayMs] = Object.entries({
    "expiry-delay": address.expiryDelay,
    "max-expiry-delay": address.maxExpiryDelay,
    "min-expiry-delay": address.minExpiryDelay,
  }).find(([, ms = -1]) => ms >= 0) ?? [];
  if (expiry !== undefined && !address.noExpiry) {
    const does = address.expiryAddress
      ? `moves messages of '${queue}' to '${address.expiryAddress}'`
      : `deletes messages of '${queue}'`;
    add("warning", `${does} that wait for ${delayMs} ms`, `set ${expiry} to -1`);
  }
  const { autoDeleteQueuesMessageCount: count = 0, autoDeleteQueues = true } = address;
  if (count !== 0 && valueOf("autoDelete", autoDeleteQueues) === "true") {
    const held = count < 0 ? "all its messages" : `up to ${count} messages`;
    const cure = `set auto-delete-queues-message-count to 0${anew}`;
    add("error", `deletes '${queue}' with ${held} while it has no consumer`, cure);
  }
  if (valueOf("purgeOnNoConsumers", address.defaultPurgeOnNoConsumers) === "true") {
    const cure = `turn off default-purge-on-no-consumers${anew}`;
    add("error", `deletes all messages of '${queue}' while it has no consumer`, cure);
  }
  const ringSize = Number(valueOf("ringSize", address.defaultRingSize) || -1);
  if (ringSize >= 0) {
    const cure = `set default-ring-size to -1${anew}`;
    add("error", `keeps only the last ${ringSize} messages of '${queue}'`, cure);
  }
  const key = valueOf("lastValueKey", address.defaultLastValueKey);
  if (key !== "" || valueOf("lastValue", address.defaultLastValueQueue) === "true") {
    const does = `keeps only the last message of '${queue}' for each '${key || "_AMQ_LVQ_NAME"}'`;
    add("warning", does, `remove default-last-value-key and default-last-value-queue${anew}`);
  }
  if (valueOf("durable", true) === "false") {
    add("error", `deletes '${queue}' at a restart`, "create it again as a durable queue");
  }
  if (valueOf("enabled", true) === "false") {
    add("error", `confirms and drops messages, as '${queue}' is disabled`, "enable the queue");
  }
  const filter = valueOf("filter", "");
  if (filter !== "") {
    const does =
      `gives '${queue}' only the messages that match ${filter}, and confirms the others too`;
    add("warning", does, "remove the filter, or give the address a queue for the others");
  }
  if ([address.configDeleteQueues, address.configDeleteAddresses].includes("FORCE")) {
    const does = `deletes '${queue}' with its messages when it is taken out of broker.xml`;
    add("warning", does, "set config-delete-queues and config-delete-addresses to OFF");
  }
  return faults;
}
