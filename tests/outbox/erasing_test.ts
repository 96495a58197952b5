/**
 * Tests how an erasure reads and deletes outbox rows (`outbox/erasing.ts`) on every SQL client.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { planErase } from "@bq/core/operations";
import { autocommit, clientsOfFile } from "../fixtures/databases.ts";
import { testsOver } from "./sql_fixture.ts";

/** Long enough that the lease does not expire during a test. */
const LEASE_MS = 60_000;

const bodyOf = (customer: number, text = ""): string =>
  JSON.stringify({ job: "urn:babel:mail:send", data: { customer, text } });

for (const database of await clientsOfFile()) {
  const testOutbox = testsOver(database);

  testOutbox("erases published, parked and pending rows, but no claimed row", async (fixture) => {
    const { db, store, bq } = fixture;
    for (const customer of [4711, 4711, 4711, 4711, 8]) {
      await store.save(bodyOf(customer), "orders", {}, autocommit(db));
    }
    const { token } = await store.claim(3, LEASE_MS);
    await store.published(["1"]);
    await store.failed(token, [{ id: "2", error: "refused", counted: true, retryInMs: null }]);
    assert.equal(await store.deleteUnclaimed(["3"]), 0);

    const plan = await planErase(bq, { where: "data.customer:4711", outbox: store });
    assert.deepEqual(plan.counts, [{ kind: "outboxRows", queue: "orders", count: 3 }]);
    assert.equal(plan.gaps[0]?.text, "a relay holds 1 outbox row of the customer");

    await store.release(token, ["3"]);
    assert.equal((await plan.apply()).done, 4);
    assert.deepEqual((await Array.fromAsync(store.allRows())).flat().map(({ id }) => id), ["5"]);
  }, { keepPublishedMs: 3_600_000 });

  testOutbox("lists rows in pages that end at 4 MiB, in numeric order", async ({ db, store }) => {
    for (let id = 1; id <= 11; id++) {
      await store.save(
        bodyOf(8, "x".repeat(id <= 2 ? 2_200_000 : 0)),
        "orders",
        {},
        autocommit(db),
      );
    }
    const pages = await Array.fromAsync(store.allRows(), (page) => page.map(({ id }) => id).join());
    assert.deepEqual(pages, ["1,2", "3,4,5,6,7,8,9,10,11"]);
  });
}
