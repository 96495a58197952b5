/**
 * The checks of `diagnose`, and the list of queues.
 *
 * @module
 */

import assert from "node:assert/strict";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, withTransports } from "../findings.ts";
import { peerHarness } from "./harness.ts";

const ignore = absentPeer();
const peer = brokerOfFile(ignore, () => startPeer());

test(
  "diagnose() names the clock, MaxDeliveryCount and missing queues",
  withTransports(async (open) => {
    const harness = peerHarness(peer(), false);
    const queue = await harness.queue();
    const transport = await open(harness.transport());
    assert.ok((await Array.fromAsync(transport.queues!())).includes(queue));
    assertFaults(await faultsOf(transport, queue));
    const ahead = await open(harness.transport(), 60_000);
    assertFaults(
      await faultsOf(ahead, queue, 2_000),
      MINUTE_AHEAD,
      /^warning maxDeliveryCount: .*above 2000$/,
    );
    assertFaults(
      await faultsOf(transport, "absent"),
      /^error permissions: /,
      /^error deadLetterQueue: .*create the queue$/,
      /^warning maxDeliveryCount: the check has failed/,
    );
  }),
  { ignore },
);
