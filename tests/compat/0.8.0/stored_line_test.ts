/**
 * The line of a fair queue in a store: three entries that wait, and one that a dead worker has claimed.
 * `stored_line.json` is frozen: never generate it again.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { search } from "@bq/core/operations";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import type { StoredTimer } from "../../../features/companion/store/store.ts";
import { SECOND, start, withFixture } from "../../features/companion/fixture.ts";
import { test } from "../../fixtures/harness.ts";

const stored = JSON.parse(
  readFileSync(new URL("stored_line.json", import.meta.url), "utf8"),
) as (Omit<StoredTimer, "data"> & { data: string })[];

test("a frozen line is counted, searched and handled", () =>
  withFixture(memory, async ({ clock, store, client }) => {
    const entries = stored.map((one) => ({ ...one, data: new TextEncoder().encode(one.data) }));
    await store.put(entries, new AbortController().signal);
    const { bq } = client({ queue: "orders" });
    assert.equal((await bq.size()).ready, 4);
    const found = await Array.fromAsync(search(bq, "orders"));
    assert.deepEqual(found.map(({ id }) => id), ["b1", "a2", "a3", "a1"]);
    assert.deepEqual(found[0]!.headers, { tenant: "b" });
    const handled: string[] = [];
    bq.handle("urn:babel:orders:created", (_, { messageId }) => void handled.push(messageId));
    await start(bq, clock);
    await clock.advance(30 * SECOND);
    assert.deepEqual(handled, ["b1", "a2", "a3", "a1"]);
  }));
