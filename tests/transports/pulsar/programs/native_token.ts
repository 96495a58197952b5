/**
 * Handles one message before a token expires and one afterwards, on the native client. It prints
 * any `setting` warnings and the number of handled messages, for `security_test.ts`.
 *
 * Arguments: the addon's folder, the broker's binary URL, the queue, the first token's expiry in
 * Unix milliseconds, and the two tokens.
 *
 * @module
 */

import { registerHooks } from "node:module";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { pulsar } from "@bq/pulsar";

const [addon, url = "", queue = "", expiresAtMs, expiringToken = "", renewedToken = ""] = process
  .argv.slice(2);
registerHooks({
  resolve: (name, context, next) =>
    next(name === "pulsar-client" ? pathToFileURL(`${addon}/index.js`).href : name, context),
});

const msUntilExpiry = (): number => Number(expiresAtMs) - Date.now();
const credentials = () => ({ password: msUntilExpiry() > 1_000 ? expiringToken : renewedToken });
const bq = new BabelQueue(pulsar({ url, credentials }), {
  queue,
  onEvent: (event) => {
    if (event.type === "warning" && event.code === "setting") console.log(event.message);
  },
});
bq.handle("urn:babel:a:b", () => {});
let handled = 0;
for (const isAfterExpiry of [false, true]) {
  // The broker checks tokens once a second, so 3 s leave a margin.
  if (isAfterExpiry) await systemClock.sleep(msUntilExpiry() + 3_000);
  await bq.publish("urn:babel:a:b", {});
  handled += (await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled;
}
await bq.close();
console.log(`handled ${handled}`);
// With a `credentials` function, the native client keeps the process alive.
process.exit();
