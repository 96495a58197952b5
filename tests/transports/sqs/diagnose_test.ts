/**
 * Tests `transports/sqs/admin/diagnose.ts` on ElasticMQ. A _fault_ is a warning or an error among
 * the findings, formatted as `level check: message; cure`.
 *
 * @module
 * @level short
 */

import { sqs } from "@bq/sqs";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertFaults, faultsOf, uncheckedOf, withTransports } from "../findings.ts";
import { freshQueue, optionsFor } from "./harness.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

test(
  "diagnose() reports a missing queue, and a RedrivePolicy that is missing or too strict",
  withTransports(async (open) => {
    const transport = await open(sqs(optionsFor(broker().url)));
    const queue = freshQueue();

    // Neither the queue nor its dead-letter queue exists yet.
    assertFaults(
      await faultsOf(transport, queue),
      /^error redrivePolicy: .*create the queue/,
    );
    assertFaults(await uncheckedOf(transport, queue), /deadLetterQueue: .*sqs:CreateQueue/);

    // A `maxReceiveCount` of 5 is enough for 4 attempts, but not for 5.
    await transport.createQueues([queue], { maxReceiveCount: 5 });
    // Not every server supports a retention period, so ignore the faults about it.
    const faults = async (name: string, maxAttempts: number): Promise<string[]> =>
      (await faultsOf(transport, name, maxAttempts)).filter((fault) =>
        !fault.includes("MessageRetentionPeriod")
      );
    assertFaults(await faults(queue, 4));
    assertFaults(await faults(queue, 5), /^warning redrivePolicy: .*maxReceiveCount above 5$/);

    // The dead-letter queue has no RedrivePolicy or dead-letter queue of its own.
    assertFaults(
      await faults(transport.policy.deadLetterQueue(queue), 3),
      /has no RedrivePolicy/,
    );
  }),
  { ignore },
);
