/**
 * The child program of the TLS tests in `../examples_test.ts`. It logs in with a token credential,
 * publishes one message over AMQP and one over HTTPS, consumes them, and prints how many it
 * handled.
 *
 * Usage: `tls.ts <url> <queue>`
 *
 * @module
 */

import process from "node:process";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { BabelQueue } from "@bq/core";

const [url = "", queue = ""] = process.argv.slice(2);
// The token is the requested scope, which the test has registered as a policy on the peer.
const credentials = {
  getToken: (scope: string) =>
    Promise.resolve({ token: scope, expiresOnTimestamp: Date.now() + 3_600_000 }),
};
const bq = new BabelQueue(serviceBus({ url, credentials }), { queue, deadLetter: true });
const restProducer = new BabelQueue(serviceBusRest({ url, credentials }), { queue });
bq.handle("urn:babel:test", () => {});
for (const client of [bq, restProducer]) await client.publish("urn:babel:test", {});
const { handled } = await bq.consume({ maxMessages: 2, waitMs: 30_000 });
for (const client of [bq, restProducer]) await client.close();
console.log(`handled ${handled}`);
