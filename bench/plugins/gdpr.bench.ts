/**
 * Measures a publish with the `gdpr` plugin against the same work by hand: encrypting with
 * WebCrypto, and encoding the order once. The transport discards the messages.
 *
 * Each row is our CPU time divided by the baseline's, so lower is better. With the argument
 * `memory` or `memory-plain`, it instead prints the megabytes that one `publishMany` adds to the
 * process, with or without encryption.
 *
 * @module
 */

import { BabelQueue, type JsonObject, memory } from "@bq/core";
import { AesGcmCipher, gdpr, type MarkedSchema } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { Buffer } from "node:buffer";
import process from "node:process";
import { URN } from "../support/load.ts";
import { platform, ratioInTurn, report } from "../support/measure.ts";
import { ORDER_SIZES, orderOf } from "../support/orders.ts";
import { roundsAndJobs } from "../support/rounds.ts";

const [ROUNDS, BATCH_SIZE] = roundsAndJobs(5, 100_000);
const PUBLISH_COUNTS = { small: 2_000, large: 100 } as const;
const MARKED = { "x-gdpr-sensitive": true };

const keyBytes = crypto.getRandomValues(new Uint8Array(32));
const key = await crypto.subtle.importKey("raw", keyBytes, "AES-GCM", false, ["encrypt"]);
const encoder = new TextEncoder();

/** Creates a client that encrypts what `schema` marks, if there is a schema. */
function createClient(schema: MarkedSchema | undefined): BabelQueue {
  const transport = memory();
  transport.publish = (_queue, messages) =>
    Promise.resolve(messages.map(() => ({ status: "confirmed" })));
  const bq = new BabelQueue(transport);
  if (schema === undefined) return bq;
  const cipher = new AesGcmCipher(keyBytes);
  return bq.use(gdpr({ schemas: mapProvider({ [URN]: schema }), cipher }));
}

/** Encrypts one field and encodes the order. `JSON.stringify` needs the long id as a string. */
async function publishByHand(order: JsonObject, field: string): Promise<Uint8Array> {
  const iv = crypto.getRandomValues(new Uint8Array(12));
  const plaintext = encoder.encode(JSON.stringify(order[field]));
  const encrypted = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, plaintext);
  const ciphertext = Buffer.concat([iv, new Uint8Array(encrypted)]).toString("base64");
  const data = { ...order, id: String(order["id"]), [field]: ciphertext };
  const meta = { id: crypto.randomUUID(), created_at: Date.now() };
  return encoder.encode(JSON.stringify({ job: URN, trace_id: crypto.randomUUID(), data, meta }));
}

/** Returns the CPU time of `count` calls, in microseconds. */
async function cpuUsOf(count: number, work: () => Promise<unknown>): Promise<number> {
  const cpuAtStart = process.cpuUsage();
  for (let call = 0; call < count; call++) await work();
  const { user, system } = process.cpuUsage(cpuAtStart);
  return user + system;
}

async function compareCpu(field: string, size: keyof typeof ORDER_SIZES): Promise<void> {
  const bq = createClient({ properties: { [field]: MARKED } });
  const order = orderOf(1, ORDER_SIZES[size]);
  const ratio = await ratioInTurn(
    ROUNDS,
    () => cpuUsOf(PUBLISH_COUNTS[size], () => bq.publish(URN, order)),
    () => cpuUsOf(PUBLISH_COUNTS[size], () => publishByHand(order, field)),
  );
  report(`${platform}: ${size} order, '${field}' encrypted, CPU / WebCrypto by hand`, ratio);
  await bq.close();
}

/** Uses the peak of the whole process, so it needs a process of its own. */
async function measureMemory(encrypts: boolean): Promise<void> {
  const bq = createClient(encrypts ? { properties: { customer: MARKED } } : undefined);
  const items = Array.from({ length: BATCH_SIZE }, (_, serial) => ({
    message: URN,
    data: orderOf(serial, ORDER_SIZES.small),
  }));
  const bytesAtStart = process.memoryUsage().rss;
  await bq.publishMany(items, { timeoutMs: 120_000 });
  const addedBytes = process.resourceUsage().maxRSS * 1_024 - bytesAtStart;
  report(`${platform}: publishMany of ${BATCH_SIZE} small orders, added MB`, addedBytes / 1e6);
  await bq.close();
}

const mode = process.argv[2];
if (mode === "memory" || mode === "memory-plain") await measureMemory(mode === "memory");
else {
  for (const field of ["customer", "lines"]) {
    for (const size of ["small", "large"] as const) await compareCpu(field, size);
  }
}
