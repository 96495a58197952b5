/**
 * Tests how a queue's delivery limit is read from the management API's description
 * (`transports/rabbitmq/connecting/management.ts`). A tool warns of missing messages only if
 * `mayBeZero` is true.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { Management } from "../../../../transports/rabbitmq/connecting/management.ts";
import { resolveOptions } from "../../../../transports/rabbitmq/options.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";

const policy = (definition: Record<string, number>) => ({
  effective_policy_definition: definition,
});

for (
  const { what, fields, expected } of [
    {
      what: "is too new to have its policy reported",
      fields: {},
      expected: { limit: Infinity, mayBeZero: true },
    },
    {
      what: "may have just been given a policy",
      fields: policy({}),
      expected: { limit: Infinity, mayBeZero: true },
    },
    {
      what: "has a limit that a new policy could lower",
      fields: { arguments: { "x-delivery-limit": 10 } },
      expected: { limit: 10, mayBeZero: true },
    },
    {
      what: "has a length limit",
      fields: { arguments: { "x-max-length": 100, "x-delivery-limit": 10 } },
      expected: { limit: 10, mayBeZero: true },
    },
    {
      what: "has a length limit and a delivery limit of 0",
      fields: policy({ "max-length": 100, "delivery-limit": 0 }),
      expected: { limit: 0, mayBeZero: true },
    },
    {
      what: "is classic",
      fields: { type: "classic" },
      expected: { limit: Infinity, mayBeZero: false },
    },
  ]
) {
  test(`deliveryLimit() has mayBeZero: ${expected.mayBeZero} for a queue that ${what}`, async () => {
    const options = resolveOptions({ url: "amqp://127.0.0.1", managementUrl: "http://127.0.0.1" });
    const management = new Management(options, context(), new AbortController().signal);
    management.queue = (name) => Promise.resolve({ name, type: "quorum", ...fields });
    assert.deepEqual(await management.deliveryLimit("orders.dlq"), expected);
  });
}
