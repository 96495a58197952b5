/**
 * The transport on a client that lacks the undocumented members of amqplib.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import type { RabbitConnection } from "@bq/rabbitmq";
import { countThresholdsOf } from "../../../transports/rabbitmq/receiving/delivery_limit.ts";
import { destroySocket } from "../../../transports/rabbitmq/internals.ts";
import { resolveOptions } from "../../../transports/rabbitmq/options.ts";
import { test } from "../../fixtures/harness.ts";

/** A connection with the documented members, and perhaps the inner one. It writes its calls into `calls`. */
function connectionWith(calls: string[], connection?: object): RabbitConnection {
  const refuse = (call: string) => () => (calls.push(call), Promise.reject(new Error("closed")));
  return Object.assign(new EventEmitter(), {
    connection,
    createChannel: refuse("createChannel"),
    createConfirmChannel: refuse("createConfirmChannel"),
    close: refuse("close"),
  });
}

test("a connection whose socket cannot be reached is closed instead of destroyed", () => {
  const calls: string[] = [];
  destroySocket(connectionWith(calls, { stream: { destroy: () => calls.push("destroy") } }));
  destroySocket(connectionWith(calls, {}));
  destroySocket(connectionWith(calls));
  assert.deepEqual(calls, ["destroy", "close", "close"]);
});

test("a broker whose version is hidden is taken to have the delivery limit of RabbitMQ 4", () => {
  const counts = [{ serverProperties: { version: "3.13.7" } }, {}, undefined]
    .map((inner) => countThresholdsOf(resolveOptions({}), connectionWith([], inner)).limit);
  assert.deepEqual(counts, [Infinity, 20, 20]);
});
