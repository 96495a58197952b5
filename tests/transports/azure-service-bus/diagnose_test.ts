/**
 * The checks of `diagnose`, and the list of queues.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { absentPeer, startPeer } from "./peer/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertFaults, faultsOf, MINUTE_AHEAD, uncheckedOf, withTransports } from "../findings.ts";
import { Fixture } from "./fixture.ts";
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
      /^warning maxDeliveryCount: the check could not be completed/,
    );
  }),
  { ignore },
);

test(
  "diagnose() names what deletes an entity or its messages, and what the service does not tell",
  withTransports(async (open) => {
    const harness = peerHarness(peer(), false);
    const { call, queue, dead } = await new Fixture(peer().url, {}).create();
    const transport = await open(harness.transport());
    const untold = /expiry: .*DefaultMessageTimeToLive and AutoDeleteOnIdle/;
    assertFaults(await uncheckedOf(transport, queue), untold, untold);
    const never = "P10675199DT2H48M5.4775807S";
    const safe = {
      DefaultMessageTimeToLive: never,
      AutoDeleteOnIdle: "P10675198DT2H48M5.477S",
      Status: "Active",
    };
    for (const entity of [queue, dead]) await call("configure", entity, { described: safe });
    assertFaults([...await faultsOf(transport, queue), ...await uncheckedOf(transport, queue)]);
    const cases: [object, RegExp][] = [
      [{ DefaultMessageTimeToLive: "P14D" }, /^warning expiry: .*deletes messages.*P14D/],
      [
        { DefaultMessageTimeToLive: "PT1M", DeadLetteringOnMessageExpiration: "true" },
        /moves messages to/,
      ],
      [{ AutoDeleteOnIdle: "PT5M" }, /^error expiry: .*idle for PT5M/],
      [{ EnableExpress: "true" }, /only in memory/],
      [{ ForwardTo: "other" }, /forwards its messages to 'other'/],
      [{ Status: "SendDisabled" }, /status SendDisabled/],
    ];
    for (const [setting, fault] of cases) {
      await call("configure", dead, { described: { ...safe, ...setting } });
      assertFaults(await faultsOf(transport, queue), fault);
    }
    assert.deepEqual((await transport.size!(queue, { gaps: true })).unknown, ["inFlight"]);
  }),
  { ignore },
);
