/**
 * Implements the transport's `diagnose`, which `bq doctor` runs. It checks the broker and its
 * address settings for anything that would lose or stall messages, and changes nothing.
 *
 * Each check returns _faults_: problems, each with a suggested fix (`cure`). `runCheck` turns them
 * into findings. Its option `ok` is the text to report if there are no faults, and `needs` is the
 * fix to suggest if the check throws.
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
  DEFAULT_DELIVERY_LIMIT,
  readAddressSettings,
  readQueueSettings,
} from "../connecting/settings.ts";
import { ARTEMIS_PRODUCT, type Management } from "../connecting/management.ts";
import { resolveShortName, shortNameProblem } from "../connecting/short_names.ts";

/** The AMQP capability that a broker offers if it can delay messages. */
const DELAY_CAPABILITY = "DELAYED_DELIVERY";

/**
 * States the race that `Receiver.drain` describes, because a worker cannot warn about it. No setting
 * avoids the race, so the level is `ok`: a warning would be reported for every healthy broker.
 */
const BUSY_WORKER_NOTICE: Finding = {
  level: "ok",
  check: "busyWorker",
  message: "Artemis has a known limit that no setting avoids: a message that arrives just as a " +
    "worker pauses, stops or requeues prefetched messages can wait until that worker's running " +
    "handlers finish; the message is not lost",
};

/**
 * Warns if the `scheduler` option is on but the broker does not offer delays. Such a broker may
 * silently deliver delayed messages immediately.
 */
export function schedulerFaults(broker: BrokerConnection, usesScheduler: boolean): Fault[] {
  if (!usesScheduler || broker.offeredCapabilities.includes(DELAY_CAPABILITY)) return [];
  return [{
    level: "warning",
    message: "the broker does not advertise support for delayed messages",
    cure: "set the option 'scheduler: false' so that workers delay retries locally",
  }];
}

/** Checks the broker, and the address of each queue and of its dead-letter queue. */
export async function diagnose(
  broker: BrokerConnection,
  management: Management,
  clock: Clock,
  usesScheduler: boolean,
  { queues, maxAttempts, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const needs = "run the check against Artemis as a user with the 'manage' permission";
  const readAttribute = (attribute: string): Promise<unknown> =>
    management.queryOne(`read '${attribute}'`, { resource: "broker", attribute });
  const findings = [
    ...await runCheck(
      {
        check: "scheduler",
        ok: usesScheduler ? "the broker can delay messages" : "workers delay retries locally",
        needs,
      },
      () => schedulerFaults(broker, usesScheduler),
    ),
    ...await runCheck(
      { check: "persistence", ok: "the broker persists messages to disk", needs },
      async () => {
        const isPersistent = await readAttribute("persistenceEnabled");
        if (typeof isPersistent !== "boolean") {
          throw new Error("the broker did not report its persistence-enabled setting");
        }
        if (isPersistent) return [];
        const message = "the broker keeps messages only in memory, so a restart loses them";
        return [{ level: "error", message, cure: "set persistence-enabled to true" }];
      },
    ),
    ...await runCheck(
      {
        check: "clock",
        ok: "this machine's clock matches the broker's",
        needs: `${needs}; older Artemis versions do not report the time`,
      },
      async () => {
        const sentAtMs = clock.now();
        return skewFaults(Number(await readAttribute("currentTimeMillis")), sentAtMs, clock.now());
      },
    ),
  ];
  if (broker.product === ARTEMIS_PRODUCT) findings.push({ ...BUSY_WORKER_NOTICE });
  for (const { queue, deadLetterQueue } of queues) {
    signal?.throwIfAborted();
    findings.push(
      ...await runCheck(
        {
          check: "deliveryLimit",
          queue,
          ok: `the delivery limit of '${queue}' allows all ${maxAttempts} attempts`,
          needs,
        },
        async () => limitFaults(queue, await readAddressSettings(management, queue), maxAttempts),
      ),
      ...await runCheck(
        {
          check: "queue",
          queue,
          ok: `'${queue}' exists and is not set to discard messages`,
          needs,
        },
        () => queueFaults(management, queue),
      ),
      ...await runCheck(
        {
          check: "deadLetterQueue",
          queue,
          ok: `'${deadLetterQueue}' exists and is not set to discard dead letters`,
          needs,
        },
        () => queueFaults(management, deadLetterQueue),
      ),
    );
  }
  return findings;
}

/** Reports a delivery limit that is not above `maxAttempts`. A negative limit means none. */
function limitFaults(queue: string, settings: AddressSettings, maxAttempts: number): Fault[] {
  const { maxDeliveryAttempts: limit = DEFAULT_DELIVERY_LIMIT, deadLetterAddress } = settings;
  if (limit < 0 || limit > maxAttempts) return [];
  const behavior = deadLetterAddress
    ? `moves a message from '${queue}' to '${deadLetterAddress}'`
    : `deletes a message from '${queue}'`;
  return [{
    level: deadLetterAddress ? "warning" : "error",
    message: `the broker ${behavior} after ${limit} deliveries, ` +
      `but the worker's maxAttempts is ${maxAttempts}`,
    cure: `set max-delivery-attempts above ${maxAttempts}, or to -1`,
  }];
}

/** Checks that a queue exists or can be created, and that no setting discards its messages. */
async function queueFaults(
  management: Management,
  queue: string,
): Promise<Fault[]> {
  const addressSettings = await readAddressSettings(management, queue);
  const queueSettings = await readQueueSettings(management, queue);
  const shortNameTarget = queueSettings === undefined
    ? await resolveShortName(management, queue)
    : undefined;
  if (shortNameTarget !== undefined) {
    // `queue` is a short name: its queue is on an address with another name. Check that queue too.
    // Messages sent to a short name are lost, unless a divert (a forwarding rule) passes them on.
    const faults = await queueFaults(management, shortNameTarget.fullName);
    if (shortNameTarget.divertedTo.length > 0) return faults;
    const message = shortNameProblem(queue, shortNameTarget);
    return [
      { level: "error", message, cure: `use the queue's full name, '${shortNameTarget.fullName}'` },
      ...faults,
    ];
  }
  const faults = lossFaults(queue, addressSettings, queueSettings);
  if (queueSettings !== undefined) return faults;
  const cannotAutoCreate = addressSettings.autoCreateQueues === false ||
    (addressSettings.autoCreateAddresses === false &&
      await isMissing(management, `look up '${queue}'`, queue));
  if (cannotAutoCreate) {
    const message = `'${queue}' does not exist, and the broker will not create it automatically`;
    return [...faults, { level: "error", message, cure: "create it as a durable anycast queue" }];
  }
  return [
    ...faults,
    notChecked(
      `whether workers have permission to create '${queue}', which does not exist yet`,
      "create the queue now, or grant the workers the createAddress and createDurableQueue " +
        "permissions",
    ),
  ];
}
