/**
 * Tests `diagnose()` without the management API (`transports/rabbitmq/admin/diagnose.ts`).
 *
 * A _fault_ is a warning or an error that it reports, formatted as `level check: message; cure`.
 *
 * @module
 * @level short
 */

import { rabbitmq } from "@bq/rabbitmq";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults, faultsOf, withTransports } from "../../findings.ts";
import { Admin } from "../admin.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

test(
  "diagnose() reports missing queues without declaring them, and reports a queue with no consumer",
  withTransports(async (open) => {
    const { url } = broker();
    const admin = await Admin.open(url);
    try {
      const queue = admin.queue();

      // A missing queue is only a warning if the transport would declare it.
      const quorum = await open(rabbitmq(`${url}?queue_type=quorum`));
      assertFaults(
        await faultsOf(quorum, queue),
        /^warning queue: .*not exist yet/,
        /^warning deliveryLimit/,
      );

      // The queues are still missing, which is an error for a transport that never declares them.
      const passive = await open(rabbitmq(`${url}?queues=passive`));
      assertFaults(await faultsOf(passive, queue), /^error queue: /, /^error deadLetterQueue: /);

      // The publish declares the queue, but nobody consumes from it.
      const plain = await open(rabbitmq(url));
      await plain.publish(queue, [{ body: bytes("waits") }]);
      assertFaults(
        await faultsOf(plain, queue),
        /^warning queue: .*no consumer, but 1 message is waiting/,
      );
    } finally {
      await admin.close();
    }
  }),
  { ignore },
);
