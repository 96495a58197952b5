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
import { type AddressSettings, lossFaults, type QueueSettings } from "./loss_faults.ts";
import { ask } from "./management.ts";

/** The capability of a broker that schedules messages. */
const SCHEDULER = "DELAYED_DELIVERY";
/** The limit of Artemis when no address setting names one. */
const DEFAULT_DELIVERIES = 10;
/** The most queues of one address that are read. */
const MAX_QUEUES = 1_000;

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

/** Returns the `max-delivery-attempts` of a queue; infinite when it has none. */
export async function deliveryLimitOf(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<number> {
  const { maxDeliveryAttempts: limit = DEFAULT_DELIVERIES } = await settingsOf(
    broker,
    clock,
    queue,
  );
  return limit > 0 ? limit : Infinity;
}

async function settingsOf(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<AddressSettings> {
  const parameters = [queue.split("::")[0]];
  const question = { resource: "broker", operation: "getAddressSettingsAsJSON", parameters };
  return JSON.parse(String(await ask(broker, clock, `read the settings of '${queue}'`, question)));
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

/** Returns the settings of the queue that a name stands for; undefined when it does not exist. */
export async function queueSettingsOf(
  broker: BrokerConnection,
  clock: Clock,
  queue: string,
): Promise<QueueSettings | undefined> {
  const [address, name] = queue.split("::");
  const filter = JSON.stringify({ field: "address", operation: "EQUALS", value: address });
  const question = {
    resource: "broker",
    operation: "listQueues",
    parameters: [filter, 1, MAX_QUEUES],
  };
  const answer = await ask(broker, clock, `read the settings of '${queue}'`, question);
  const { data } = JSON.parse(String(answer)) as { data: QueueSettings[] };
  const named = data.find((one) => one["name"] === (name ?? address));
  // A link to an address takes an anycast queue of any name.
  return named ?? data.find((one) => name === undefined && one["routingType"] === "ANYCAST");
}
