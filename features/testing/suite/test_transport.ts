/**
 * The entry point of the conformance suite that every transport must pass. The suite checks that a
 * transport behaves as its `capabilities` and `policy` declare.
 *
 * A transport's own tests call `testTransport` with a _harness_, which gives access to the broker
 * (`harness.ts`). Each test then runs with a new harness and a new queue (`fixture.ts`).
 *
 * @module
 */

import { concurrencyTests } from "./concurrency.ts";
import { deadLetterTests } from "./dead_letter.ts";
import { flowTests } from "./flow.ts";
import { gateTests } from "./gate.ts";
import {
  DEFAULT_FEATURES,
  type HarnessTransportOptions,
  type ResolvedFeatures,
  type SuiteFeatures,
  type TestFunction,
  type TransportHarness,
} from "./harness.ts";
import { headerTests } from "./headers.ts";
import { inspectTests } from "./inspect.ts";
import { leaseTests } from "./lease.ts";
import { lifeCycleTests } from "./lifecycle.ts";
import { operationsTests } from "./operations.ts";
import { poisonTests } from "./poison.ts";
import { publishTests } from "./publish.ts";
import { redriveTests } from "./redrive.ts";
import { restartTests } from "./restart.ts";
import { retryTests } from "./retry.ts";
import { settleTests } from "./settle.ts";
import { shutdownTests } from "./shutdown.ts";
import { subscriptionTests } from "./subscription.ts";
import { unknownUrnTests } from "./unknown_urn.ts";
import type { SuiteTest } from "./test_function.ts";
import { Fixture } from "./fixture.ts";

export type { HarnessTransportOptions, SuiteFeatures, TestFunction, TransportHarness };

const TESTS: readonly SuiteTest[] = [
  ...publishTests,
  ...subscriptionTests,
  ...lifeCycleTests,
  ...settleTests,
  ...retryTests,
  ...deadLetterTests,
  ...poisonTests,
  ...unknownUrnTests,
  ...headerTests,
  ...concurrencyTests,
  ...leaseTests,
  ...shutdownTests,
  ...flowTests,
  ...inspectTests,
  ...operationsTests,
  ...redriveTests,
  ...gateTests,
  ...restartTests,
];

/**
 * Registers the tests that every transport must pass, each named `<name>: <title>`. The tests run
 * in real time and do not measure speed. They wait up to 30 s for each expected result, so set your
 * runner's timeout to at least 60 s per test.
 *
 * @param test Registers one test with your test runner.
 * @param name The transport's name, including the mode that it runs in.
 * @param make Prepares the broker and returns a harness. Called once per test.
 * @param features What the harness supports, and the broker's limits.
 * @throws {RangeError} if `features.skip` names an unknown test.
 *
 * @example Test the memory transport
 * ```ts
 * import { memory, MemoryStore } from "@bq/core";
 * import { testTransport } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * // `Deno.test`, or `test` of node:test, bun:test or vitest, stands here in a test file.
 * const tests = new Map<string, () => Promise<void>>();
 * const test = (name: string, fn: () => Promise<void>) => tests.set(name, fn);
 *
 * testTransport(test, "memory", () => {
 *   const store = new MemoryStore();
 *   let queues = 0;
 *   return {
 *     transport: (options) => memory({ store, ...options }),
 *     queue: () => `queue-${queues++}`,
 *   };
 * }, { clockMs: 20, quietMs: 20 });
 *
 * assert(tests.size > 60);
 * await tests.get("memory: a body arrives byte for byte")!();
 * ```
 */
export function testTransport(
  test: TestFunction,
  name: string,
  make: () => TransportHarness | Promise<TransportHarness>,
  features: SuiteFeatures = {},
): void {
  const resolvedFeatures: ResolvedFeatures = { ...DEFAULT_FEATURES, ...features };
  const titles = new Set(TESTS.map(({ title }) => title));
  for (const title of Object.keys(resolvedFeatures.skip)) {
    if (titles.has(title)) continue;
    throw new RangeError(
      `Cannot skip '${title}' for transport '${name}': the suite has no such test`,
    );
  }
  for (const { title, needs, run } of TESTS) {
    if (Object.hasOwn(resolvedFeatures.skip, title)) continue;
    if (needs !== undefined && !resolvedFeatures[needs]) continue;
    test(`${name}: ${title}`, () => runInFixture(make, resolvedFeatures, run));
  }
}

/** Runs one test with a new harness and queue, and cleans up whether it passes or fails. */
async function runInFixture(
  createHarness: () => TransportHarness | Promise<TransportHarness>,
  features: ResolvedFeatures,
  run: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const harness = await createHarness();
  const fixture = new Fixture(harness, features, await harness.queue());
  try {
    await run(fixture);
  } catch (error) {
    // Report the most useful error: an invalid return value from the transport (`assertNoViolation`), or
    // else the test's error. Cleanup errors are ignored, because the failure may have caused them.
    await fixture.close().catch(() => {});
    fixture.assertNoViolation();
    throw error;
  }
  await fixture.close();
  fixture.assertNoViolation();
}
