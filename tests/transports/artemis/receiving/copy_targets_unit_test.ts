/**
 * The target of a copy while the broker's management does not answer, and after it has recovered.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { fakeClock } from "@bq/core/testing";
import { ARTEMIS_PRODUCT } from "../../../../transports/artemis/connecting/management.ts";
import type { BrokerConnection } from "../../../../transports/artemis/connection.ts";
import { CopyTargets } from "../../../../transports/artemis/receiving/copy_targets.ts";
import { DeliveryLimits } from "../../../../transports/artemis/receiving/delivery_limits.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";

/** A management that answers only when the test calls `answer`. */
class Management {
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

for (const first of ["lookup", "startup query"]) {
  test(`after the ${first} times out, a lookup continues in the background`, async () => {
    const clock = fakeClock();
    const shared = { ...context(), clock };
    const management = new Management();
    const limits = new DeliveryLimits(management.connection, shared);
    const targets = new CopyTargets(management.connection, shared, limits);
    const timedOut = first === "lookup" ? targets.targetFor("invoices") : limits.load("invoices");
    await clock.advance(10_000);
    await timedOut;

    const waiting = targets.targetFor("invoices");
    await clock.advance(250);
    assert.equal((await waiting).name, "invoices");
    assert.equal((await targets.targetFor("invoices")).name, "invoices");
    assert.equal(management.queries.length, 2);

    const byAddress = JSON.stringify({ data: [] });
    const byName = JSON.stringify({ data: [{ name: "invoices", address: "shop" }] });
    const diverts: string[] = [];
    for (const value of [byAddress, byName, diverts]) {
      management.answer(value);
      await clock.advance(1);
    }
    assert.equal((await targets.targetFor("invoices")).name, "shop::invoices");
  });
}
