/**
 * Health checks for Service Bus. They search _entities_ (queues, topics and subscriptions) for
 * problems that would lose or stall messages, and never lock a message.
 *
 * @module
 */

import {
  type DiagnoseOptions,
  type Fault,
  type Finding,
  messageOf,
  notChecked,
  runCheck,
  skewFaults,
  type TransportContext,
} from "@bq/core/transport";
import {
  browse,
  deliveryCountFaults,
  fetchDescription,
  missingDeadLetterQueueFault,
} from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { entityFaults } from "./entity_faults.ts";
import { classifyError } from "../errors.ts";

// The advice that a check gives (`needs`) if it throws, by the access right that it requires.
const LISTEN_HINT = "create the entity, or give the login the Listen right on it";
const MANAGE_HINT = "run the check with the Manage right, and allow HTTPS access to the namespace";

/** Checks the local clock against the service's, then each queue and its dead-letter queue. */
export async function diagnose(
  dependencies: { connection: BrokerConnection; context: TransportContext },
  { queues, maxAttempts, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { connection, context } = dependencies;
  // Peeks at one message. Resolves to an empty list of faults, which `runCheck` counts as a pass.
  const checkReadable = (entity: string): Promise<[]> =>
    Array.fromAsync(browse(dependencies, entity, 1)).then(() => []);
  const okText = "this machine's clock agrees with the Service Bus clock";
  const findings = await runCheck({ check: "clock", ok: okText, needs: MANAGE_HINT }, async () => {
    const sentAtMs = context.clock.now();
    // Any small request will do, because only the `Date` header of the response is used.
    const { dateMs } = await fetchDescription(
      await connection.open(),
      context,
      "$Resources/queues",
      "&$top=1",
    );
    return skewFaults(dateMs, sentAtMs, context.clock.now());
  });
  for (const { queue, deadLetterQueue: dlq } of queues) {
    signal?.throwIfAborted();
    findings.push(
      ...await runCheck(
        {
          check: "permissions",
          queue,
          ok: `'${queue}' can be read`,
          needs: LISTEN_HINT,
          failure: "error",
        },
        () => checkReadable(queue),
      ),
      ...await runCheck(
        { check: "deadLetterQueue", queue, ok: `'${dlq}' exists`, needs: LISTEN_HINT },
        () =>
          checkReadable(dlq).catch((error) => {
            if (classifyError(error.cause) !== "notFound") throw error;
            return [missingDeadLetterQueueFault(dlq)];
          }),
      ),
      ...await runCheck(
        {
          check: "maxDeliveryCount",
          queue,
          ok: `'${queue}' allows all ${maxAttempts} attempts`,
          needs: MANAGE_HINT,
        },
        async () => {
          const { text: description } = await fetchDescription(
            await connection.open(),
            context,
            queue,
          );
          if (!description.includes("<MaxDeliveryCount>")) {
            throw new Error(`'${queue}' is not a queue or a subscription`);
          }
          return deliveryCountFaults(queue, description, maxAttempts);
        },
      ),
      ...await runCheck(
        {
          check: "expiry",
          queue,
          ok: `no time to live or idle timeout will delete '${queue}', '${dlq}' or their messages`,
          needs: MANAGE_HINT,
        },
        () => checkEntitySettings(dependencies, queue, dlq),
      ),
    );
  }
  return findings;
}

/** Checks the settings of a queue, its dead-letter queue and, for a subscription, its topic. */
async function checkEntitySettings(
  { connection, context }: { connection: BrokerConnection; context: TransportContext },
  queue: string,
  deadLetterQueue: string,
): Promise<Fault[]> {
  const topic = /^(.+)\/subscriptions\//i.exec(queue)?.[1];
  const faults: Fault[] = [];
  for (const entity of new Set([queue, deadLetterQueue, topic ?? queue])) {
    // The built-in dead-letter sub-queue has no settings, and its messages never expire.
    if (/\/\$deadletterqueue$/i.test(entity)) continue;
    faults.push(
      ...await fetchDescription(await connection.open(), context, entity).then(
        ({ text }) => entityFaults(entity, text),
        (error) => [notChecked(`the settings of '${entity}'; ${messageOf(error)}`, MANAGE_HINT)],
      ),
    );
  }
  if (topic === undefined) return faults;
  const subject =
    `the subscription rules of '${queue}'. If a message matches none of these rules, Service Bus ` +
    "does not deliver it to the subscription";
  return [...faults, notChecked(subject, "check the subscription's filters in the Azure portal")];
}
