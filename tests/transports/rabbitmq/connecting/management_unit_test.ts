/**
 * Tests how a queue's delivery limit is read from the management API's description
 * (`transports/rabbitmq/connecting/management.ts`). Unless the limit is unknown (undefined) or 0, a
 * tool does not warn of missing messages.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { Management } from "../../../../transports/rabbitmq/connecting/management.ts";
import { resolveOptions } from "../../../../transports/rabbitmq/options.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";

for (
  const { what, fields, limit } of [
    { what: "is too new to have its policy reported", fields: {}, limit: undefined },
    { what: "has no policy", fields: { effective_policy_definition: {} }, limit: Infinity },
    {
      what: "has a policy with a limit",
      fields: { effective_policy_definition: { "delivery-limit": 0 } },
      limit: 0,
    },
    {
      what: "is new and has an argument",
      fields: { arguments: { "x-delivery-limit": 0 } },
      limit: 0,
    },
  ]
) {
  test(`deliveryLimit() is ${limit} for a quorum queue that ${what}`, async () => {
    const options = resolveOptions({ url: "amqp://127.0.0.1", managementUrl: "http://127.0.0.1" });
    const management = new Management(options, context(), new AbortController().signal);
    management.queue = (name) => Promise.resolve({ name, type: "quorum", ...fields });
    assert.equal(await management.deliveryLimit("orders.dlq"), limit);
  });
}
