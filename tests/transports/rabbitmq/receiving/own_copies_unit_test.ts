/**
 * Tests the bound on the memory of a tool's held copies
 * (`transports/rabbitmq/receiving/own_copies.ts`). `admin/priorities_test.ts` tests the other rules
 * on a real broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { Arrival } from "../../../../transports/rabbitmq/receiving/consumer_channel.ts";
import { OwnCopies } from "../../../../transports/rabbitmq/receiving/own_copies.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";
import { assertFaults } from "../../findings.ts";

test("a snapshot warns and stops reading once its held copies exceed 256 MiB", () => {
  const warnings: string[] = [];
  const copies = new OwnCopies(
    "orders",
    20,
    context({ emit: (event) => void (event.type === "warning" && warnings.push(event.message)) }),
  );
  const publishAndHold = (body: Uint8Array): void => {
    const properties = { priority: 9 };
    copies.recordPublish({ place: { queue: "orders" }, body, properties });
    const message = { content: body, properties, fields: { messageCount: 1_000 } };
    assert.equal(copies.holdIfCopy({ message } as unknown as Arrival), true);
  };

  const sixteenMib = new Uint8Array(16 * 2 ** 20);
  for (let count = 0; count < 16; count++) publishAndHold(sixteenMib);
  assert.equal(copies.mustStopReading, false);

  publishAndHold(new Uint8Array(1));
  assert.equal(copies.mustStopReading, true);
  assertFaults(warnings, /stopped reading 'orders'.* exceed 256 MiB.* highest priority first/);
});
