/**
 * Checks Service Bus entities for what loses or stalls messages. It takes no lock.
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
import { browse, deliveryCountFaults, describe, missingDeadLetterQueue } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { entityFaults } from "./entity_faults.ts";
import { kindOf } from "../errors.ts";

const LISTEN = "create the entity, or give the login the Listen right on it";
const MANAGE = "run the check with the Manage right, and let HTTPS reach the namespace";

/** Checks the clock, and each queue with its dead-letter queue. */
export async function diagnose(
  open: { connection: BrokerConnection; context: TransportContext },
  { queues, maxAttempts, signal }: DiagnoseOptions,
): Promise<Finding[]> {
  const { connection, context } = open;
  const readable = (entity: string): Promise<[]> =>
    Array.fromAsync(browse(open, entity, 1)).then(() => []);
  const ok = "the clocks of Service Bus and of this machine agree";
  const findings = await runCheck({ check: "clock", ok, needs: MANAGE }, async () => {
    const askedMs = context.clock.now();
    const { dateMs } = await describe(
      await connection.open(),
      context,
      "$Resources/queues",
      "&$top=1",
    );
    return skewFaults(dateMs, askedMs, context.clock.now());
  });
  for (const { queue, deadLetterQueue: dead } of queues) {
    signal?.throwIfAborted();
    findings.push(
      ...await runCheck(
        {
          check: "permissions",
          queue,
          ok: `'${queue}' can be read`,
          needs: LISTEN,
          failure: "error",
        },
        () => readable(queue),
      ),
      ...await runCheck(
        { check: "deadLetterQueue", queue, ok: `'${dead}' exists`, needs: LISTEN },
        () =>
          readable(dead).catch((error) => {
            if (kindOf(error.cause) !== "notFound") throw error;
            return [missingDeadLetterQueue(dead)];
          }),
      ),
      ...await runCheck(
        {
          check: "maxDeliveryCount",
          queue,
          ok: `'${queue}' allows all ${maxAttempts} attempts`,
          needs: MANAGE,
        },
        async () => {
          const { text } = await describe(await connection.open(), context, queue);
          if (!text.includes("<MaxDeliveryCount>")) {
            throw new Error(`'${queue}' is not a queue or a subscription`);
          }
          return deliveryCountFaults(queue, text, maxAttempts);
        },
      ),
      ...await runCheck(
        {
          check: "expiry",
          queue,
          ok: `no time to live and no idle time deletes '${queue}', '${dead}' or their messages`,
          needs: MANAGE,
        },
        () => expiryFaults(open, queue, dead),
      ),
    );
  }
  return findings;
}

/** Checks the entities that hold the messages of a queue: itself, its dead-letter queue, and the topic of a subscription. */
async function expiryFaults(
  { connection, context }: { connection: BrokerConnection; context: TransportContext },
  queue: string,
  dead: string,
): Promise<Fault[]> {
  const topic = /^(.+)\/subscriptions\//i.exec(queue)?.[1];
  const faults: Fault[] = [];
  for (const entity of new Set([queue, dead, topic ?? queue])) {
    // The service's own dead-letter queue has no settings, and nothing expires there.
    if (/\/\$deadletterqueue$/i.test(entity)) continue;
    faults.push(
      ...await describe(await connection.open(), context, entity).then(
        ({ text }) => entityFaults(entity, text),
        (error) => [notChecked(`the settings of '${entity}'; ${messageOf(error)}`, MANAGE)],
      ),
    );
  }
  if (topic === undefined) return faults;
  const what =
    `the rules of '${queue}'; Service Bus drops a message that matches no rule of a subscription`;
  return [...faults, notChecked(what, "check the filters of the subscription in the portal")];
}
