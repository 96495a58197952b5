/**
 * Tests `diagnose()` and `queues()` (`transports/azure-service-bus/admin/`). The _peer_ (`peer/`)
 * simulates the service.
 *
 * A _fault_ is a finding that is not `ok`, formatted as `level check: message; cure`. Findings
 * about settings that could not be read are listed separately, as _unchecked_. `assertFaults`
 * without a pattern asserts that the list is empty.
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
  "queues() lists a queue, and diagnose() reports clock skew, a low MaxDeliveryCount and missing queues",
  withTransports(async (open) => {
    const harness = peerHarness(peer(), false);
    const queue = await harness.queue();
    const transport = await open(harness.transport());
    const queues = await Array.fromAsync(transport.queues!());
    assert.ok(queues.includes(queue), `'${queue}' is not among ${queues}`);
    assertFaults(await faultsOf(transport, queue));

    // The clock is a minute ahead, and `maxAttempts` equals the harness's limit of 2,000.
    const ahead = await open(harness.transport(), 60_000);
    assertFaults(
      await faultsOf(ahead, queue, 2_000),
      MINUTE_AHEAD,
      /^warning maxDeliveryCount: .*above 2000$/,
    );

    // Neither this queue nor its dead-letter queue exists.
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
  "diagnose() reports entity settings that can lose messages, and settings that it cannot read",
  withTransports(async (open) => {
    const harness = peerHarness(peer(), false);
    const { call, queue, dead } = await new Fixture(peer().url, {}).create();
    const transport = await open(harness.transport());

    // At first, the descriptions of the queue and its dead-letter queue have no expiry settings.
    const expiryUnchecked = /expiry: .*DefaultMessageTimeToLive and AutoDeleteOnIdle/;
    assertFaults(await uncheckedOf(transport, queue), expiryUnchecked, expiryUnchecked);

    // The service reports "never" as roughly the longest .NET duration, in several spellings.
    const never = "P10675199DT2H48M5.4775807S";
    const safe = {
      DefaultMessageTimeToLive: never,
      AutoDeleteOnIdle: "P10675198DT2H48M5.477S",
      Status: "Active",
    };
    for (const entity of [queue, dead]) await call("configure", entity, { described: safe });
    assertFaults([...await faultsOf(transport, queue), ...await uncheckedOf(transport, queue)]);

    // Each unsafe setting on the dead-letter queue causes exactly one fault.
    const cases: { setting: object; fault: RegExp }[] = [
      {
        setting: { DefaultMessageTimeToLive: "P14D" },
        fault: /^warning expiry: .*deletes messages.*P14D/,
      },
      {
        setting: { DefaultMessageTimeToLive: "PT1M", DeadLetteringOnMessageExpiration: "true" },
        fault: /moves messages to/,
      },
      { setting: { AutoDeleteOnIdle: "PT5M" }, fault: /^error expiry: .*idle for PT5M/ },
      { setting: { EnableExpress: "true" }, fault: /only in memory/ },
      { setting: { ForwardTo: "other" }, fault: /forwards its messages to 'other'/ },
      { setting: { Status: "SendDisabled" }, fault: /status SendDisabled/ },
    ];
    for (const { setting, fault } of cases) {
      await call("configure", dead, { described: { ...safe, ...setting } });
      const faults = await faultsOf(transport, queue);
      assert.notEqual(faults.length, 0, `${JSON.stringify(setting)} caused no fault`);
      assertFaults(faults, fault);
    }

    // A peek does not show locks, so `size()` cannot count the messages in flight.
    assert.deepEqual((await transport.size!(queue, { gaps: true })).unknown, ["inFlight"]);
  }),
  { ignore },
);
