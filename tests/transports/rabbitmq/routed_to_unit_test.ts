/**
 * Tests `routedToOf` (`transports/rabbitmq/receiving/routed_to.ts`), and which entries of
 * the `x-death` header count as a _death_, that is, a failure (`transports/rabbitmq/message.ts`).
 *
 * A message's _routed queue_ is the queue that an exchange chose for it. A _copy_, such as a retry,
 * is published directly (to the exchange `""`), and carries that queue in the header
 * `bq-routed-to`. Every message here is received from the queue `billing`.
 *
 * A delayed message waits in a _delay queue_, such as `billing.delay.001000`, until it expires. The
 * broker records that in `x-death` too, where the latest entry comes first.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { RabbitHeaders } from "../../../transports/rabbitmq/client.ts";
import { latestDeathOf, verbatimProperties } from "../../../transports/rabbitmq/message.ts";
import { routedToOf } from "../../../transports/rabbitmq/receiving/routed_to.ts";
import { test } from "../../fixtures/harness.ts";

interface Case {
  readonly name: string;
  readonly exchange: string;
  readonly routingKey?: string;
  readonly headers?: RabbitHeaders;
  readonly routedTo: string | undefined;
}

const ROUTED_TO_AUDIT = { "bq-routed-to": "audit" };

/** Returns the header that the broker adds when it dead-letters a message. */
function deathHeader(death: { queue: string; exchange: string; reason: string }): RabbitHeaders {
  return { "x-death": [{ ...death, "routing-keys": ["orders.created"] }] };
}

const CASES: readonly Case[] = [
  { name: "a direct publish", exchange: "", routedTo: undefined },
  { name: "a publish to an exchange", exchange: "events", routedTo: "billing" },
  { name: "a copy", exchange: "", headers: ROUTED_TO_AUDIT, routedTo: "audit" },
  {
    name: "a copy that is routed again",
    exchange: "events",
    headers: ROUTED_TO_AUDIT,
    routedTo: "billing",
  },
  {
    name: "a message with a blank bq-routed-to header",
    exchange: "",
    headers: { "bq-routed-to": " " },
    routedTo: undefined,
  },
  {
    name: "a message with a numeric bq-routed-to header",
    exchange: "",
    headers: { "bq-routed-to": 5 },
    routedTo: undefined,
  },
  {
    name: "a message that an exchange has only delayed",
    exchange: "delayed",
    routingKey: "billing",
    headers: { "x-delay": -500 },
    routedTo: undefined,
  },
  {
    name: "a delayed fan-out",
    exchange: "delayed",
    headers: { "x-delay": -500 },
    routedTo: "billing",
  },
  {
    name: "a copy from a delay queue",
    exchange: "",
    headers: {
      ...ROUTED_TO_AUDIT,
      ...deathHeader({ queue: "billing.delay.001000", exchange: "", reason: "expired" }),
    },
    routedTo: "audit",
  },
  {
    name: "a direct publish that the broker dead-lettered",
    exchange: "dead",
    headers: deathHeader({ queue: "orders", exchange: "", reason: "rejected" }),
    routedTo: undefined,
  },
  {
    name: "a routed message that the broker dead-lettered",
    exchange: "dead",
    headers: deathHeader({ queue: "audit", exchange: "events", reason: "delivery_limit" }),
    routedTo: "audit",
  },
  {
    name: "a routed message that expired in a waiting queue",
    exchange: "events",
    headers: deathHeader({ queue: "wait", exchange: "later", reason: "expired" }),
    routedTo: undefined,
  },
  {
    name: "a message with a malformed x-death header",
    exchange: "",
    headers: { "x-death": [null] },
    routedTo: undefined,
  },
];

for (const { name, exchange, routingKey = "orders.created", headers, routedTo } of CASES) {
  test(`the routed queue of ${name} is ${routedTo ?? "absent"} (Q18)`, () => {
    const fields = { deliveryTag: 1, exchange, routingKey };
    const message = { content: new Uint8Array(), fields, properties: { headers } };
    assert.equal(routedToOf("billing", message), routedTo);
  });
}

const DELAY = { queue: "billing.delay.001000", reason: "expired" };
const REJECTION = { queue: "billing", reason: "rejected" };

const DEATHS = [
  { what: "finds no death if a message only left a delay queue", entries: [DELAY] },
  { what: "finds a rejection before a delay", entries: [DELAY, REJECTION], death: REJECTION },
  { what: "ignores entries that name no queue", entries: [null, { reason: "expired" }] },
];

for (const { what, entries, death } of DEATHS) {
  test(`latestDeathOf() ${what}`, () => {
    assert.deepEqual(latestDeathOf({ "x-death": entries }), death);
  });
}

for (const queue of ["billing", "billing.delay.eu", "billing.delay.001000.audit"]) {
  test(`latestDeathOf() counts an expiry in '${queue}', which is not a delay queue`, () => {
    const expiry = { queue, reason: "expired" };
    assert.deepEqual(latestDeathOf({ "x-death": [expiry] }), expiry);
  });
}

test("verbatimProperties() drops the death headers if they record only a delay", () => {
  const headers = { tenant: "7", "x-death": [DELAY], "x-first-death-queue": DELAY.queue };
  const copy = verbatimProperties({ properties: { headers } }, undefined);
  assert.deepEqual(copy.headers, { tenant: "7" });
});

test("verbatimProperties() keeps the death headers if they record a rejection and a delay", () => {
  const headers = { tenant: "7", "x-death": [DELAY, REJECTION], "x-first-death-queue": "billing" };
  const copy = verbatimProperties({ properties: { headers } }, undefined);
  assert.deepEqual(copy.headers, headers);
});
