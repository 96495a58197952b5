/**
 * Runs three messages whose handlers each enter an async context, and prints as JSON the context in
 * which each handler began.
 *
 * @module
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { BabelQueue, memory } from "@bq/core";

const URN = "urn:babel:orders:created";

const tenant = new AsyncLocalStorage<string>();
const seen: unknown[] = [];
const bq = new BabelQueue(memory());
bq.handle(URN, () => {
  seen.push(tenant.getStore());
  tenant.enterWith("message");
});
for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
await tenant.run("worker", () => bq.consume({ waitMs: 0 }));
await bq.close();
console.log(JSON.stringify(seen));
