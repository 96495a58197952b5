/**
 * Tests a limited pass on a transport without snapshots (`features/redrive/source.ts`).
 *
 * A _snapshot_ ends a subscription at the queue's current end. A pass that receives messages puts
 * them back at the end of the queue, so it must also move those beyond `max` to keep the order.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError } from "@bq/core";
import { leaveAll, runPass } from "../../../features/redrive/batch.ts";
import { Source } from "../../../features/redrive/source.ts";
import { advanceUntilSettled, queuedBodies, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("runPass() with max and keepsOrder keeps the queue's order on a transport without snapshots", () =>
  withClient({}, async ({ bq, clock, transport }) => {
    const subscribe = transport.subscribe.bind(transport);
    transport.subscribe = (queue, options) =>
      options.snapshot
        ? Promise.reject(new BabelQueueError("unsupported", "no snapshots"))
        : subscribe(queue, options);
    for (let n = 0; n < 5; n++) await bq.publish(URN, { n });
    const bodiesBefore = await queuedBodies(transport, "shop");

    const stop = new AbortController().signal;
    const source = new Source(bq, "shop", stop);
    const pass = {
      decide: leaveAll,
      max: 2,
      keepsOrder: true,
      rate: Infinity,
      inPlace: false,
      stop,
    };
    const batches = await advanceUntilSettled(Array.fromAsync(runPass(source, pass)), clock);
    await source.close();
    assert.equal(batches.flatMap(({ steps }) => steps).length, 2);
    assert.deepEqual(await queuedBodies(transport, "shop"), bodiesBefore);
  }));
