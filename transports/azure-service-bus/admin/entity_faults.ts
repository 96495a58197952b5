/**
 * Finds the settings with which Service Bus deletes an entity or its messages, in the entity's description.
 *
 * @module
 */

import { type Fault, notChecked } from "@bq/core/transport";

/** Returns the faults of a queue, a topic or a subscription. */
export function entityFaults(entity: string, description: string): Fault[] {
  const valueOf = (name: string): string | undefined =>
    new RegExp(`<${name}>([^<]+)<`).exec(description)?.[1];
  const faults: Fault[] = [];
  const add = (level: Fault["level"], message: string, cure: string): void =>
    void faults.push({ level, message, cure });
  const [ttl, idle] = [valueOf("DefaultMessageTimeToLive"), valueOf("AutoDeleteOnIdle")];
  if (isLimited(ttl)) {
    const does = valueOf("DeadLetteringOnMessageExpiration") === "true"
      ? `moves messages to '${entity}/$deadletterqueue'`
      : `deletes messages of '${entity}'`;
    add(
      "warning",
      `Service Bus ${does} after its DefaultMessageTimeToLive of ${ttl}`,
      "set the longest time that the tier allows, and DeadLetteringOnMessageExpiration",
    );
  }
  if (isLimited(idle)) {
    const message = `Service Bus deletes '${entity}' with its messages when it is idle for ${idle}`;
    add("error", message, "turn off AutoDeleteOnIdle");
  }
  if (valueOf("EnableExpress") === "true") {
    const message = `'${entity}' confirms messages that it has only in memory`;
    add("warning", message, "turn off EnableExpress");
  }
  const target = valueOf("ForwardTo");
  if (target !== undefined) {
    add(
      "error",
      `'${entity}' forwards its messages to '${target}'`,
      "remove ForwardTo, or use that entity",
    );
  }
  const status = valueOf("Status");
  if (status?.endsWith("Disabled")) {
    add("error", `'${entity}' has the status ${status}`, "set its Status to Active");
  }
  const untold = ["DefaultMessageTimeToLive", "AutoDeleteOnIdle"].filter((name) => !valueOf(name));
  if (untold.length === 0) return faults;
  const what = `${untold.join(" and ")} of '${entity}', which the service does not report`;
  return [...faults, notChecked(what, "check the properties of the entity in the portal")];
}

/** "Never" is about the longest duration of .NET, in several spellings. So a century or more is no limit. */
function isLimited(duration: string | undefined): boolean {
  return duration !== undefined && Number(/^P(\d+)D/.exec(duration)?.[1] ?? 0) < 36_500;
}
