/**
 * Tests `idempotent` and `withTransaction` when a process has loaded the library twice, as in a
 * monorepo. The transaction must use the claim that the plugin holds, and not wait for it
 * (`features/idempotency/claims.ts`). The client always comes from the first copy.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { resolve } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { pathToFileURL } from "node:url";
import { BabelQueue, memory } from "@bq/core";
import * as firstCopy from "@bq/core/idempotency";
import { sqliteExecutor } from "@bq/core/sql";
import { recorder } from "@bq/core/testing";
import { URN } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";

async function loadSecondCopy(): Promise<typeof firstCopy> {
  const root = resolve(".out", "second-copy");
  for (const folder of ["core", "features/idempotency", "internal", "runtime", "transports/kit"]) {
    cpSync(folder, resolve(root, folder), { recursive: true });
  }
  return await import(pathToFileURL(resolve(root, "features/idempotency/mod.ts")).href);
}

const secondCopy = await loadSecondCopy();

for (
  const { what, pluginCopy, wrapperCopy } of [
    { what: "the plugin", pluginCopy: secondCopy, wrapperCopy: firstCopy },
    { what: "withTransaction", pluginCopy: firstCopy, wrapperCopy: secondCopy },
    { what: "the plugin and withTransaction", pluginCopy: secondCopy, wrapperCopy: secondCopy },
  ]
) {
  test(`with ${what} from a second copy, a message runs and its duplicate is skipped`, async () => {
    const database = new DatabaseSync(":memory:");
    const store = wrapperCopy.sqlStore(sqliteExecutor(database));
    await store.migrate();
    const seen = recorder();
    const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen });
    let runCount = 0;
    bq.use(pluginCopy.idempotent(store));
    bq.handle(URN, wrapperCopy.withTransaction(store, () => runCount++));
    await bq.publish(URN, {}, { messageId: "order-1" });
    await bq.publish(URN, {}, { messageId: "order-1" });

    void bq.run();
    await eventually(() => assert.equal(seen.of("handled").length, 2)).finally(() => bq.close());
    database.close();

    assert.equal(runCount, 1);
    assert.deepEqual(seen.of("warning"), []);
  });
}
