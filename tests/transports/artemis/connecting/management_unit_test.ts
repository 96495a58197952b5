/**
 * Tests which answers end the optional checks (`transports/artemis/connecting/management.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { ConnectionError } from "@bq/core/transport";
import { fakeClock } from "@bq/core/testing";
import {
  ARTEMIS_PRODUCT,
  Management,
} from "../../../../transports/artemis/connecting/management.ts";
import type { BrokerConnection, Watcher } from "../../../../transports/artemis/connection.ts";
import { test } from "../../../fixtures/harness.ts";

const DENIED = "AMQ229032: User: shop does not have permission='VIEW' on address mops.broker";

/** An answer either rejects the query's message with `condition`, or replies with `failure`. */
const ANSWERS = [
  { what: "a rejection as unauthorized", condition: "amqp:unauthorized-access", ends: true },
  { what: "a rejection as an internal error", condition: "amqp:internal-error", ends: true },
  { what: "a rejection by a full broker", condition: "amqp:resource-limit-exceeded", ends: false },
  { what: "a denied listQueues", failure: DENIED, ends: true },
  { what: "a listQueues that fails otherwise", failure: "NullPointerException", ends: false },
  { what: "another denied operation", operation: "getAddress", failure: DENIED, ends: false },
];

interface Setup {
  readonly management: Management;
  /** Each call's reply link, and then its request link. */
  readonly links: EventEmitter[];
  loseConnection(): void;
}

function setUp(): Setup {
  const links: EventEmitter[] = [];
  const watchers = new Set<Watcher>();
  const attach = (): EventEmitter => links[links.push(new EventEmitter()) - 1]!;
  const connection = {
    up: true,
    product: ARTEMIS_PRODUCT,
    watch(watcher: Watcher) {
      watchers.add(watcher);
      return () => watchers.delete(watcher);
    },
    endSession() {},
    session: () => ({ on() {}, attach_receiver: attach, attach_sender: attach }),
  };
  return {
    management: new Management(connection as unknown as BrokerConnection, fakeClock()),
    links,
    loseConnection() {
      connection.up = false;
      for (const watcher of watchers) watcher.down(new ConnectionError("lost"));
    },
  };
}

for (const { what, operation = "listQueues", condition, failure, ends } of ANSWERS) {
  test(`${what} ${ends ? "ends" : "does not end"} the optional checks, and later queries are sent`, async () => {
    const { management, links } = setUp();
    const query = { resource: "broker", operation, parameters: [] };

    const first = management.queryOne("ask", query);
    const [replies, requests] = links.splice(0);
    if (condition !== undefined) {
      requests!.emit("rejected", { delivery: { remote_state: { error: { condition } } } });
    } else {
      const application_properties = { _AMQ_OperationSucceeded: false };
      replies!.emit("message", {
        message: { body: JSON.stringify([failure]), application_properties },
      });
    }
    await assert.rejects(first, { code: "unsupported" });
    assert.equal(management.isUnavailable, ends);

    const second = management.queryOne("ask", query);
    links[0]!.emit("message", { message: { body: "[7]" } });
    assert.equal(await second, 7);
  });
}

for (const isLostAtOnce of [false, true]) {
  const when = isLostAtOnce ? "in the same tick" : "later";
  test(`a stopping broker's refusal does not end the optional checks if the connection is lost ${when}`, async () => {
    const { management, links, loseConnection } = setUp();
    const asking = management.queryOne("ask", { resource: "queue.orders", attribute: "name" });
    const error = { condition: "amqp:internal-error", description: "IDGenerator has been stopped" };
    Object.assign(links[0]!, { error }).emit("receiver_error", {});
    if (isLostAtOnce) loseConnection();
    await assert.rejects(asking);
    if (!isLostAtOnce) loseConnection();
    assert.equal(management.isUnavailable, false);
  });
}
