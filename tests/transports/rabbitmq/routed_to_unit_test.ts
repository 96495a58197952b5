/**
 * Which deliveries count as routed by an exchange, and to which queue.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { RabbitHeaders } from "../../../transports/rabbitmq/client.ts";
import { routedToOf } from "../../../transports/rabbitmq/receiving/routed_to.ts";
import { test } from "../../fixtures/harness.ts";

interface Case {
  readonly name: string;
  readonly exchange: string;
  readonly routingKey?: string;
  readonly headers?: RabbitHeaders;
  readonly routedTo: string | undefined;
}

const CARRIED = { "bq-routed-to": "audit" };

function died(queue: string, exchange: string, reason: string): RabbitHeaders {
  return { "x-death": [{ queue, exchange, reason, "routing-keys": ["orders.created"] }] };
}

const CASES: readonly Case[] = [
  { name: "a direct publish", exchange: "", routedTo: undefined },
  { name: "a publish to an exchange", exchange: "events", routedTo: "billing" },
  { name: "a copy", exchange: "", headers: CARRIED, routedTo: "audit" },
  {
    name: "a copy that is routed again",
    exchange: "events",
    headers: CARRIED,
    routedTo: "billing",
  },
  { name: "a blank header", exchange: "", headers: { "bq-routed-to": " " }, routedTo: undefined },
  { name: "a numeric header", exchange: "", headers: { "bq-routed-to": 5 }, routedTo: undefined },
  {
    name: "a delay through an exchange",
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
    headers: { ...CARRIED, ...died("billing.delay.001000", "", "expired") },
    routedTo: "audit",
  },
  {
    name: "a direct publish that the broker dead-lettered",
    exchange: "dead",
    headers: died("orders", "", "rejected"),
    routedTo: undefined,
  },
  {
    name: "a routed message that the broker dead-lettered",
    exchange: "dead",
    headers: died("audit", "events", "delivery_limit"),
    routedTo: "audit",
  },
  {
    name: "a routed message that expired in a waiting queue",
    exchange: "events",
    headers: died("wait", "later", "expired"),
    routedTo: undefined,
  },
  {
    name: "a malformed x-death",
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
