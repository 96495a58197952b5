/**
 * Finds settings that make Service Bus delete, divert or block messages, for `diagnose.ts`.
 *
 * @module
 */

import { type Fault, notChecked } from "@bq/core/transport";

/** Returns the problems in a queue's, topic's or subscription's XML from the management API. */
export function entityFaults(entity: string, descriptionXml: string): Fault[] {
  const readSetting = (name: string): string | undefined =>
    new RegExp(`<${name}>([^<]+)<`).exec(descriptionXml)?.[1];
  const faults: Fault[] = [];
  const addFault = (level: Fault["level"], message: string, cure: string): void =>
    void faults.push({ level, message, cure });
  const [ttl, idleTimeout] = [
    readSetting("DefaultMessageTimeToLive"),
    readSetting("AutoDeleteOnIdle"),
  ];
  if (isFiniteDuration(ttl)) {
    const expiryAction = readSetting("DeadLetteringOnMessageExpiration") === "true"
      ? `moves messages to '${entity}/$deadletterqueue'`
      : `deletes messages from '${entity}'`;
    addFault(
      "warning",
      `Service Bus ${expiryAction} when they expire (DefaultMessageTimeToLive is ${ttl})`,
      "set DefaultMessageTimeToLive to the maximum for your pricing tier, and turn on " +
        "DeadLetteringOnMessageExpiration",
    );
  }
  if (isFiniteDuration(idleTimeout)) {
    const message =
      `Service Bus deletes '${entity}' and its messages once it has been idle for ${idleTimeout}`;
    addFault("error", message, "turn off AutoDeleteOnIdle");
  }
  if (readSetting("EnableExpress") === "true") {
    const message = `'${entity}' confirms messages while they are still only in memory, so a ` +
      "confirmed message can be lost";
    addFault("warning", message, "turn off EnableExpress");
  }
  const forwardTarget = readSetting("ForwardTo");
  if (forwardTarget !== undefined) {
    addFault(
      "error",
      `'${entity}' forwards its messages to '${forwardTarget}'`,
      "remove ForwardTo, or use the forwarding target instead",
    );
  }
  const status = readSetting("Status");
  if (status?.endsWith("Disabled")) {
    addFault("error", `'${entity}' has the status ${status}`, "set its Status to Active");
  }
  const missingNames = ["DefaultMessageTimeToLive", "AutoDeleteOnIdle"].filter((name) =>
    !readSetting(name)
  );
  if (missingNames.length === 0) return faults;
  const subject = `${missingNames.join(" and ")} of '${entity}', which the service does not report`;
  return [...faults, notChecked(subject, "check the entity's properties in the Azure portal")];
}

/**
 * Returns true if an ISO 8601 duration is a real limit. The service reports "never" as roughly the
 * longest .NET duration, in several spellings, so a century (36,500 days) or more is no limit.
 */
function isFiniteDuration(duration: string | undefined): boolean {
  return duration !== undefined && Number(/^P(\d+)D/.exec(duration)?.[1] ?? 0) < 36_500;
}
