/**
 * Handles a large message over TLS and prints its length; then prints the error of a refused handshake.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";
import { context } from "../../../fixtures/context.ts";

const [url = "", queue = "", admin = "", guest = "", ca = ""] = process.argv.slice(2);
// Node gets the certificate authority from NODE_EXTRA_CA_CERTS.
const clientOptions = "Deno" in globalThis
  ? { client: Deno.createHttpClient({ caCerts: [ca] }) }
  : { tls: { ca } };

const bq = new BabelQueue(pulsar({ url, clientOptions, credentials: { password: admin } }), {
  queue,
  onEvent: () => {},
});
bq.handle("urn:babel:tls:large", ({ text }) => console.log(String(text).length));
await bq.publish("urn:babel:tls:large", { text: "x".repeat(524_288) });
await bq.consume({ maxMessages: 1, waitMs: 30_000 });
await bq.close();

const refused = pulsar({ url, clientOptions, credentials: { password: guest }, tokenIn: "query" });
await refused.open(context());
await refused.subscribe(queue, { prefetch: 1, receiving: new AbortController().signal, lost() {} })
  .catch((error) => console.log(error.message));
await refused.close();
