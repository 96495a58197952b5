/**
 * Tests the fallbacks in `transports/rabbitmq/internals.ts`.
 *
 * The transport reads the socket and the broker's version from amqplib's undocumented _inner
 * connection_, which may be hidden or incomplete.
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

/** Creates a connection whose methods record their names in `calls`, and reject. */
function fakeConnection(calls: string[], inner?: object): RabbitConnection {
  const refuse = (call: string) => () => {
    calls.push(call);
    return Promise.reject(new Error("closed"));
  };
  return Object.assign(new EventEmitter(), {
    connection: inner,
    createChannel: refuse("createChannel"),
    createConfirmChannel: refuse("createConfirmChannel"),
    close: refuse("close"),
  });
}

test("destroySocket() destroys the socket if the inner connection exposes it", () => {
  const calls: string[] = [];
  destroySocket(fakeConnection(calls, { stream: { destroy: () => calls.push("destroy") } }));
  assert.deepEqual(calls, ["destroy"]);
});

test("the default delivery limit is infinite if the inner connection reports RabbitMQ 3", () => {
  const connection = fakeConnection([], { serverProperties: { version: "3.13.7" } });
  assert.equal(countThresholdsOf(resolveOptions({}), connection).limit, Infinity);
});

for (
  const { state, inner } of [{ state: "empty", inner: {} }, { state: "hidden", inner: undefined }]
) {
  test(`destroySocket() falls back to close() if the inner connection is ${state}`, () => {
    const calls: string[] = [];
    destroySocket(fakeConnection(calls, inner));
    assert.deepEqual(calls, ["close"]);
  });

  test(`RabbitMQ 4's delivery limit of 20 is assumed if the inner connection is ${state}`, () => {
    assert.equal(countThresholdsOf(resolveOptions({}), fakeConnection([], inner)).limit, 20);
  });
}
