/**
 * Handles a large message over TLS and prints its length, and then prints the error of a refused
 * handshake. `security_test.ts` checks the output.
 *
 * Arguments: the broker's URL, the queue, an administrator's token, a guest's token that may not
 * subscribe, and the certificate authority's certificate.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";
import { context } from "../../../fixtures/context.ts";

const [url = "", queue = "", adminToken = "", guestToken = "", ca = ""] = process.argv.slice(2);
// Node gets the certificate authority from NODE_EXTRA_CA_CERTS.
const clientOptions = "Deno" in globalThis
  ? { client: Deno.createHttpClient({ caCerts: [ca] }) }
  : { tls: { ca } };

const bq = new BabelQueue(pulsar({ url, clientOptions, credentials: { password: adminToken } }), {
  queue,
  onEvent: () => {},
});
bq.handle("urn:babel:tls:large", ({ text }) => console.log(String(text).length));
await bq.publish("urn:babel:tls:large", { text: "x".repeat(524_288) });
await bq.consume({ maxMessages: 1, waitMs: 30_000 });
await bq.close();

const guestTransport = pulsar({
  url,
  clientOptions,
  credentials: { password: guestToken },
  tokenIn: "query",
});
await guestTransport.open(context());
await guestTransport.subscribe(queue, {
  prefetch: 1,
  receiving: new AbortController().signal,
  lost() {},
})
  .catch((error) => console.log(error.message));
await guestTransport.close();
