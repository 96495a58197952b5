/**
 * Helpers for the tests of each transport's `diagnose()`.
 *
 * A _finding_ is the result of one check. A _fault_ is a finding that is not `ok`, unless it only
 * reports that a setting could not be checked.
 *
 * @module
 */

import assert from "node:assert/strict";
import { systemClock, systemRandom, type Transport } from "@bq/core/transport";
import { bytes } from "../fixtures/bytes.ts";
import { eventually } from "../fixtures/harness.ts";

/** Opens a transport, on a clock that is `aheadMs` ahead of the real time. */
export type Open = <T extends Transport>(transport: T, aheadMs?: number) => Promise<T>;

/** Wraps a test body, and afterwards closes every transport that it opened with `open`. */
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
async function findingsOf(
  transport: Transport,
  queue: string,
  maxAttempts: number,
): Promise<string[]> {
  const queues = [{ queue, deadLetterQueue: transport.policy.deadLetterQueue(queue) }];
  return (await transport.diagnose!({ queues, maxAttempts }))
    .filter(({ level }) => level !== "ok")
    .map(({ level, check, message, cure }) => `${level} ${check}: ${message}; ${cure}`);
}

const NOT_CHECKED = /^warning \w+: not checked: /;

/** Returns a queue's faults, each as `level check: message; cure`. */
export async function faultsOf(
  transport: Transport,
  queue: string,
  maxAttempts: number = 3,
): Promise<string[]> {
  return (await findingsOf(transport, queue, maxAttempts)).filter((finding) =>
    !NOT_CHECKED.test(finding)
  );
}

/** Returns the findings about settings that could not be checked. */
export async function uncheckedOf(transport: Transport, queue: string): Promise<string[]> {
  return (await findingsOf(transport, queue, 3)).filter((finding) => NOT_CHECKED.test(finding));
}

/** Waits until a queue has a fault that matches the pattern. */
export async function waitForFault(
  transport: Transport,
  queue: string,
  fault: RegExp,
): Promise<void> {
  await eventually(async () => assert.match((await faultsOf(transport, queue)).join("\n"), fault));
}

/** Publishes messages one by one, and asserts that the broker confirms each. */
export async function publishConfirmed(
  transport: Transport,
  queue: string,
  count: number,
  messageFields: object = {},
): Promise<void> {
  for (let n = 0; n < count; n++) {
    const [outcome] = await transport.publish(queue, [{
      body: bytes(`m${n}`.padEnd(200)),
      ...messageFields,
    }]);
    assert.equal(outcome?.status, "confirmed");
  }
}

/** Waits until a queue has fewer than `count` messages, though nobody reads it. */
export async function waitForLoss(
  transport: Transport,
  queue: string,
  count: number,
): Promise<void> {
  await eventually(async () => (await transport.size!(queue)).ready < count, {
    timeoutMs: 100_000,
  });
}

/** Asserts that there are exactly these faults, in this order. */
export function assertFaults(faults: readonly string[], ...expected: readonly RegExp[]): void {
  assert.equal(faults.length, expected.length, faults.join("\n"));
  for (const [index, pattern] of expected.entries()) assert.match(faults[index]!, pattern);
}

/** Matches the fault reported for a clock that is a minute ahead. */
export const MINUTE_AHEAD: RegExp = /^warning clock: .* \d+ s ahead of .*NTP/;
