/**
 * Checks Service Bus entities for what loses or stalls messages. It takes no lock.
 *
 * @module
 */

import {
  type DiagnoseOptions,
  type Finding,
  runCheck,
  skewFaults,
  type TransportContext,
} from "@bq/core/transport";
import { browse, deliveryCountFaults, describe, missingDeadLetterQueue } from "./admin.ts";
import type { BrokerConnection } from "./connection.ts";
import { kindOf } from "./errors.ts";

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
          ok: `'${queue}' leaves a worker its ${maxAttempts} attempts`,
          needs: MANAGE,
        },
        async () => {
          const { text } = await describe(await connection.open(), context, queue);
          if (!text.includes("<MaxDeliveryCount>")) {
            throw new Error(`'${queue}' is no queue and no subscription`);
          }
          return deliveryCountFaults(queue, text, maxAttempts);
        },
      ),
    );
  }
  return findings;
}
