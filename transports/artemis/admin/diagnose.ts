/**
 * Checks Artemis and its address settings for what loses or stalls messages. It only reads.
 *
 * @module
 */

import {
  type Clock,
  type DiagnoseOptions,
  type Fault,
  type Finding,
  notChecked,
  runCheck,
  skewFaults,
} from "@bq/core/transport";
import { isMissing } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { lossFaults } from "./loss_faults.ts";
import {
  type AddressSettings,
  DEFAULT_DELIVERIES,
  queueSettingsOf,
  settingsOf,
} from "../connecting/settings.ts";
import { ask } from "../connecting/management.ts";
import { findQueueElsewhere, shortNameProblem } from "../connecting/short_names.ts";

/** The capability of a broker that schedules messages. */
const SCHEDULER = "DELAYED_DELIVERY";
/** Finds a broker that would silently deliver delayed messages at once. */
export function schedulerFaults(broker: BrokerConnection, scheduler: boolean): Fault[] {
  if (!scheduler || broker.offers.includes(SCHEDULER)) return [];
  return [{
    level: "warning",
    message: "the broker does not offer to delay messages",
    cure: "the option 'scheduler: false' makes the worker delay retries locally",
  }];
}

/** Checks the broker, and the address of each queue and of its dead-letter queue. */
export async function diagnose(
  broker: BrokerConnection,
  clock: Clock,
  scheduler: boolean,
  { queues, maxAttempts, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const needs = "run the check on Artemis, as a user with the permission 'manage'";
  const read = (attribute: string): Promise<unknown> =>
    ask(broker, clock, `read '${attribute}'`, { resource: "broker", attribute });
  const findings = [
    ...await runCheck(
      {
        check: "scheduler",
        ok: scheduler ? "the broker can delay messages" : "workers delay retries locally",
        needs,
      },
      () => schedulerFaults(broker, scheduler),
    ),
    ...await runCheck(
      { check: "persistence", ok: "the broker writes messages to its disk", needs },
      async () => {
        const enabled = await read("persistenceEnabled");
        if (typeof enabled !== "boolean") {
          throw new Error("the broker does not report persistence-enabled");
        }
        if (enabled) return [];
        const message = "the broker keeps messages only in memory, so a restart loses them";
        return [{ level: "error", message, cure: "set persistence-enabled to true" }];
      },
    ),
    ...await runCheck(
      {
        check: "clock",
        ok: "the clocks of the broker and of this machine agree",
        needs: `${needs}; older versions do not report their time`,
      },
      async () => {
        const askedMs = clock.now();
        return skewFaults(Number(await read("currentTimeMillis")), askedMs, clock.now());
      },
    ),
  ];
  for (const { queue, deadLetterQueue: dead } of queues) {
    signal?.throwIfAborted();
    findings.push(
      ...await runCheck(
        {
          check: "deliveryLimit",
          queue,
          ok: `'${queue}' allows all ${maxAttempts} attempts`,
          needs,
        },
        async () => limitFaults(queue, await settingsOf(broker, clock, queue), maxAttempts),
      ),
      ...await runCheck(
        { check: "queue", queue, ok: `'${queue}' exists and keeps its messages`, needs },
        () => addressFaults(broker, clock, queue),
      ),
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${dead}' exists and keeps its dead letters`,
          needs,
        },
        () => addressFaults(broker, clock, dead),
      ),
    );
  }
  return findings;
}

function limitFaults(queue: string, settings: AddressSettings, maxAttempts: number): Fault[] {
  const { maxDeliveryAttempts: limit = DEFAULT_DELIVERIES, deadLetterAddress } = settings;
  if (limit < 0 || limit > maxAttempts) return [];
  const does = deadLetterAddress
    ? `moves a message of '${queue}' to '${deadLetterAddress}'`
    : `deletes a message of '${queue}'`;
  return [{
    level: deadLetterAddress ? "warning" : "error",
    message:
      `the broker ${does} after ${limit} deliveries, and a worker has maxAttempts ${maxAttempts}`,
    cure: `set max-delivery-attempts above ${maxAttempts}, or to -1`,
  }];
}

async function addressFaults(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<Fault[]> {
  const settings = await settingsOf(broker, clock, queue);
  const own = await queueSettingsOf(broker, clock, queue);
  const elsewhere = own === undefined ? await findQueueElsewhere(broker, clock, queue) : undefined;
  if (elsewhere !== undefined) {
    const faults = await addressFaults(broker, clock, elsewhere.fullName);
    if (elsewhere.divertedTo.length > 0) return faults;
    const message = shortNameProblem(queue, elsewhere);
    return [
      { level: "error", message, cure: `use its full name, '${elsewhere.fullName}'` },
      ...faults,
    ];
  }
  const faults = lossFaults(queue, settings, own);
  if (own !== undefined) return faults;
  const refuses = settings.autoCreateQueues === false ||
    (settings.autoCreateAddresses === false &&
      await isMissing(broker, clock, `look for '${queue}'`, queue));
  if (refuses) {
    const message = `'${queue}' does not exist, and the broker does not create it`;
    return [...faults, { level: "error", message, cure: "create it as a durable anycast queue" }];
  }
  return [
    ...faults,
    notChecked(
      `whether a worker may create '${queue}', which does not exist yet`,
      "create it now, or give the workers the permissions createAddress and createDurableQueue",
    ),
  ];
}
