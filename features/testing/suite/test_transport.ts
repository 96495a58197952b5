/**
 * The suite that every transport passes. It compares a transport's behaviour with its
 * `capabilities` and `policy`.
 *
 * @module
 */

import type { Transport as DeprecatedTransport } from "../../../internal/compat/transport_types.ts";
import { concurrencyTests } from "./concurrency.ts";
import { deadLetterTests } from "./dead_letter.ts";
import { flowTests } from "./flow.ts";
import { gateTests } from "./gate.ts";
import {
  FEATURES,
  type HarnessTransportOptions,
  type ResolvedFeatures,
  type SuiteFeatures,
  type TestFunction,
  type TransportHarness,
} from "./harness.ts";
import { headerTests } from "./headers.ts";
import { inspectTests } from "./inspect.ts";
import { leaseTests } from "./lease.ts";
import { lifeCycleTests } from "./life_cycle.ts";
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

/**
 * A harness whose transport may have the deprecated form.
 *
 * @internal
 */
export interface DeprecatedHarness extends Omit<TransportHarness, "transport"> {
  /** Makes another transport on that broker, not yet open. */
  transport(options?: HarnessTransportOptions): DeprecatedTransport;
}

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
 * Registers the tests that every transport passes, under `<name>: <title>`. They run in real time,
 * wait up to 30 s for each expected result, and measure no speed; give a test at least 60 s.
 *
 * @param test Registers one test with your test runner.
 * @param name Name of the transport, and of the mode it runs in.
 * @param make Prepares the broker for one test.
 * @param features The features of the harness and the limits of the broker.
 * @throws {RangeError} when `skip` names an unknown test.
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
  features?: SuiteFeatures,
): void;
/** Registers the same tests for a transport that has the deprecated type `Transport` of the root. */
export function testTransport(
  test: TestFunction,
  name: string,
  make: () => DeprecatedHarness | Promise<DeprecatedHarness>,
  features?: SuiteFeatures,
): void;
export function testTransport(
  test: TestFunction,
  name: string,
  make: () => DeprecatedHarness | Promise<DeprecatedHarness>,
  features: SuiteFeatures = {},
): void {
  const resolved: ResolvedFeatures = { ...FEATURES, ...features };
  const titles = new Set(TESTS.map(({ title }) => title));
  for (const title of Object.keys(resolved.skip)) {
    if (titles.has(title)) continue;
    throw new RangeError(`Cannot skip '${title}' of '${name}': the suite has no such test`);
  }
  for (const { title, needs, run } of TESTS) {
    if (Object.hasOwn(resolved.skip, title)) continue;
    if (needs !== undefined && !resolved[needs]) continue;
    test(`${name}: ${title}`, () => inFixture(make, resolved, run));
  }
}

async function inFixture(
  make: () => DeprecatedHarness | Promise<DeprecatedHarness>,
  features: ResolvedFeatures,
  run: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  // The fixture adapts a transport of the deprecated form.
  const harness = await make() as TransportHarness;
  const fixture = new Fixture(harness, features, await harness.queue());
  try {
    await run(fixture);
  } catch (error) {
    // The first error is more useful than the cleanup errors that it caused.
    await fixture.close().catch(() => {});
    fixture.checkAnswers();
    throw error;
  }
  await fixture.close();
  fixture.checkAnswers();
}
