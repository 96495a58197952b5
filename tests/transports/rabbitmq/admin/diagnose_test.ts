/**
 * The checks of `diagnose`.
 *
 * @module
 * @level short
 */

import { transportFromUrl } from "@bq/rabbitmq";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults, faultsOf, withTransports } from "../../findings.ts";
import { Admin } from "../admin.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

test(
  "diagnose() names missing queues and one without a consumer, and declares none",
  withTransports(async (open) => {
    const { url } = broker();
    const admin = await Admin.open(url);
    try {
      const queue = admin.queue();
      const quorum = await open(transportFromUrl(`${url}?queue_type=quorum`));
      assertFaults(
        await faultsOf(quorum, queue),
        /^warning queue: .*not exist yet/,
        /^warning deliveryLimit/,
      );
      const passive = await open(transportFromUrl(`${url}?queues=passive`));
      assertFaults(await faultsOf(passive, queue), /^error queue: /, /^error deadLetterQueue: /);
      const plain = await open(transportFromUrl(url));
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
