/**
 * Builds dead letters for the tests of `features/operations/`, publishes them, and reads them back.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { search } from "@bq/core/operations";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

export const DLQ = "orders.dlq";
export const URN = "urn:babel:orders:created";

/** The parts of a message that a test can override. */
export interface Parts {
  readonly queue?: string;
  readonly urn?: string;
  readonly trace?: string;
  /** The JSON text of `data`. */
  readonly data?: string;
  readonly createdAtMs?: number;
  /** Members of `dead_letter`. */
  readonly block?: object;
}

/** Builds an envelope as a redrive leaves it: with no `dead_letter`, and by default 0 attempts. */
export function redrivenBody(id: string, parts: Parts = {}, attempts = 0): string {
  const { queue = "orders", urn = URN, trace = `t-${id}`, data = "{}", createdAtMs = 1 } = parts;
  const meta = { id, queue, lang: "php", schema_version: 1, created_at: createdAtMs };
  return `{"job":${JSON.stringify(urn)},"trace_id":"${trace}","data":${data},` +
    `"meta":${JSON.stringify(meta)},"attempts":${attempts}}`;
}

/** Builds the dead letter that a redrive turns into {@linkcode redrivenBody}. */
export function deadLetterBody(id: string, parts: Parts = {}): string {
  const { queue: original_queue = "orders" } = parts;
  const block = { reason: "failed", failed_at: 2, original_queue, attempts: 3, ...parts.block };
  return `${redrivenBody(id, parts, 3).slice(0, -1)},"dead_letter":${JSON.stringify(block)}}`;
}

/** Builds dead letters `m0`, `m1` and so on. `data.shop` is 0 for even numbers and 1 for odd. */
export function deadLetterBodies(count: number, queue = "orders"): string[] {
  return Array.from(
    { length: count },
    (_, n) => deadLetterBody(`m${n}`, { queue, data: `{"shop":${n % 2}}` }),
  );
}

/** Publishes the bodies unchanged, and asserts that the broker confirms them all. */
export async function publishBodies(
  bq: BabelQueue,
  queue: string,
  bodies: readonly (string | Uint8Array)[],
): Promise<void> {
  await bq.connect();
  const messages = bodies.map((body) => ({ body: typeof body === "string" ? bytes(body) : body }));
  const outcomes = await bq.transport.publish(queue, messages);
  assert.deepEqual(outcomes.filter(({ status }) => status !== "confirmed"), []);
}

/** Returns the bodies on a queue, in order. */
export async function bodiesOn(bq: BabelQueue, queue: string): Promise<string[]> {
  return await Array.fromAsync(search(bq, queue, { receive: true }), ({ body }) => text(body));
}

/** Returns the ids of the queue's messages that match the filter `where`, in order. */
export async function idsOn(bq: BabelQueue, queue: string, where = ""): Promise<string[]> {
  return await Array.fromAsync(search(bq, queue, { where, receive: true }), ({ id }) => id);
}

/** Registers a test whose client has the memory transport, a fake clock, and `bodies` on `DLQ`. */
export function testWithDeadLetters(
  title: string,
  bodies: readonly (string | Uint8Array)[],
  run: (bq: BabelQueue, clock: FakeClock) => Promise<void>,
  options: BabelQueueOptions = {},
): void {
  test(title, async () => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory(), { clock, ...options });
    await publishBodies(bq, DLQ, bodies);
    await run(bq, clock).finally(() => bq.close());
  });
}

/** Removes optional methods from a client's transport, and updates `capabilities.peek` to match. */
export function removeTransportFeatures(
  bq: BabelQueue,
  ...names: ("peek" | "remove" | "queues")[]
): void {
  const capabilities = { ...bq.transport.capabilities, peek: !names.includes("peek") };
  Object.assign(bq.transport, Object.fromEntries(names.map((name) => [name, undefined])), {
    capabilities,
  });
}
