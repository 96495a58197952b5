/**
 * Helpers for the tests of `diagnose`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { systemClock, systemRandom, type Transport } from "@bq/core/transport";

/** Opens a transport, on a clock that is ahead by some milliseconds. */
export type Open = <T extends Transport>(transport: T, aheadMs?: number) => Promise<T>;

/** Makes the body of a test whose transports are closed at its end. */
export function withTransports(run: (open: Open) => Promise<void>): () => Promise<void> {
  return async () => {
    const opened: Transport[] = [];
    try {
      await run(async (transport, aheadMs = 0) => {
        opened.push(transport);
        await transport.open({
          clock: { ...systemClock, now: () => Date.now() + aheadMs },
          random: systemRandom,
          bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
          emit: () => {},
        });
        return transport;
      });
    } finally {
      await Promise.all(opened.map((transport) => transport.close()));
    }
  };
}

/** The findings about a queue that are not `ok`, each as `level check: message; cure`. */
export async function faultsOf(
  transport: Transport,
  queue: string,
  maxAttempts: number = 3,
): Promise<string[]> {
  const queues = [{ queue, deadLetterQueue: transport.policy.deadLetterQueue(queue) }];
  return (await transport.diagnose!({ queues, maxAttempts }))
    .filter(({ level }) => level !== "ok")
    .map(({ level, check, message, cure }) => `${level} ${check}: ${message}; ${cure}`);
}

/** Asserts that there are exactly these faults, in this order. */
export function assertFaults(faults: readonly string[], ...wanted: readonly RegExp[]): void {
  assert.equal(faults.length, wanted.length, faults.join("\n"));
  for (const [index, pattern] of wanted.entries()) assert.match(faults[index]!, pattern);
}

/** The fault of a clock that is a minute ahead. */
export const MINUTE_AHEAD: RegExp = /^warning clock: .* \d+ s ahead of .*NTP/;
