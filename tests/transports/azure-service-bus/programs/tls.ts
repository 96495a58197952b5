/**
 * Publishes over AMQP and HTTPS and works, with a namespace and a token credential: `tls.ts <url> <queue>`.
 *
 * @module
 */

import process from "node:process";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { BabelQueue } from "@bq/core";

const [url = "", queue = ""] = process.argv.slice(2);
const credentials = {
  getToken: (scope: string) =>
    Promise.resolve({ token: scope, expiresOnTimestamp: Date.now() + 3_600_000 }),
};
const bq = new BabelQueue(serviceBus({ url, credentials }), { queue, deadLetter: true });
const edge = new BabelQueue(serviceBusRest({ url, credentials }), { queue });
bq.handle("urn:babel:test", () => {});
for (const client of [bq, edge]) await client.publish("urn:babel:test", {});
const { handled } = await bq.consume({ maxMessages: 2, waitMs: 30_000 });
for (const client of [bq, edge]) await client.close();
console.log(`handled ${handled}`);
