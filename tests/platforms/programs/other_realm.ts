/**
 * Runs a job on Redis with the `Uint8Array` of another realm, as under jsdom.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import process from "node:process";
import { runInNewContext } from "node:vm";
import "ioredis";

globalThis.Uint8Array = runInNewContext("Uint8Array");
const { BabelQueue } = await import("@bq/core");
const { AesGcmCipher, gdpr } = await import("@bq/core/gdpr");
const { Jobs } = await import("@bq/core/jobs");
const { redis } = await import("@bq/redis");

const URN = "urn:babel:mails:send";
const queue = `realm-${crypto.randomUUID()}`;
const bq = new BabelQueue(redis(process.argv[2]), { queue, companion: true, deadLetter: true });
const schema = { properties: { to: { "x-gdpr-sensitive": true } } };
bq.use(gdpr({ schemas: { schemaFor: () => schema }, cipher: new AesGcmCipher(Buffer.alloc(32)) }));
const jobs = new Jobs(bq).handle(URN, ({ to }) => `sent to ${to}`);
void bq.run();
await bq.publishRaw(`${queue}-raw`, new TextEncoder().encode("{}"));
console.log(await jobs.result(await jobs.publish(URN, { to: "ada" }, { delayMs: 1 })));
await bq.close();
