/**
 * Tests `CopyTargets` (`transports/artemis/receiving/copy_targets.ts`) while the broker's
 * management API does not respond, and after it has recovered.
 *
 * A _copy_ is a message republished to its own queue, such as a delayed retry. A _lookup_ finds the
 * name to send it to. Here the queue `invoices` is on the address `shop`, so the right name is
 * `shop::invoices`. The _startup query_ reads the queue's delivery limit.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { fakeClock } from "@bq/core/testing";
import {
  ARTEMIS_PRODUCT,
  Management,
} from "../../../../transports/artemis/connecting/management.ts";
import type { BrokerConnection } from "../../../../transports/artemis/connection.ts";
import { CopyTargets } from "../../../../transports/artemis/receiving/copy_targets.ts";
import { DeliveryLimits } from "../../../../transports/artemis/receiving/delivery_limits.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";

/** A management API that replies only when the test calls `answer`. */
class FakeManagementApi {
  /** The reply link of each query. */
  readonly queries: EventEmitter[] = [];
  readonly connection = {
    up: true,
    product: ARTEMIS_PRODUCT,
    watch: () => () => {},
    endSession() {},
    session: () => {
      const replies = new EventEmitter();
      this.queries.push(replies);
      return { on() {}, attach_receiver: () => replies, attach_sender: () => new EventEmitter() };
    },
  } as unknown as BrokerConnection;

  answer(value: unknown): void {
    this.queries.at(-1)!.emit("message", { message: { body: JSON.stringify([value]) } });
  }
}

for (const firstQuery of ["lookup", "startup query"]) {
  test(`after a ${firstQuery} times out, targetFor() waits only 250 ms, and its lookup continues in the background`, async () => {
    const clock = fakeClock();
    const transportContext = { ...context(), clock };
    const api = new FakeManagementApi();
    const management = new Management(api.connection, clock);
    const limits = new DeliveryLimits(api.connection, management, transportContext);
    const targets = new CopyTargets(api.connection, management, transportContext);
    const timedOut = firstQuery === "lookup"
      ? targets.targetFor("invoices")
      : limits.load("invoices");
    // A management query times out after 10 s.
    await clock.advance(10_000);
    await timedOut;

    // Until the new lookup finishes, copies go to the unchanged name.
    const pendingTarget = targets.targetFor("invoices");
    await clock.advance(250);
    assert.equal((await pendingTarget).name, "invoices");
    assert.equal((await targets.targetFor("invoices")).name, "invoices");
    // The query that timed out, and one that both calls share.
    assert.equal(api.queries.length, 2);

    // The API recovers, and replies to the lookup's three queries in turn.
    const queuesByAddress = JSON.stringify({ data: [] });
    const queuesByName = JSON.stringify({ data: [{ name: "invoices", address: "shop" }] });
    const diverts: string[] = [];
    for (const value of [queuesByAddress, queuesByName, diverts]) {
      api.answer(value);
      await clock.advance(1);
    }
    assert.equal((await targets.targetFor("invoices")).name, "shop::invoices");
  });
}
