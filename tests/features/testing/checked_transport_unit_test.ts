/**
 * Tests that the transport suite detects return values that violate the `Transport` interface
 * (`features/testing/suite/checked_transport.ts`), and tests its check of `extend()` (`lease.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { memory } from "@bq/core";
import type { Delivery, Subscription } from "@bq/core/transport";
import { Fixture } from "../../../features/testing/suite/fixture.ts";
import { DEFAULT_FEATURES } from "../../../features/testing/suite/harness.ts";
import { leaseTests } from "../../../features/testing/suite/lease.ts";
import { test } from "../../fixtures/harness.ts";

const DELIVERY: Delivery = { queue: "shop", body: new Uint8Array(), headers: {}, counting: {} };

const resolvesWith = (value: unknown) => () => Promise.resolve(value);

/** Asserts that `call` rejects, and that the fixture reports the violation again after closing. */
async function assertViolation(
  methods: object,
  call: (fixture: Fixture) => Promise<unknown>,
  message: RegExp,
): Promise<void> {
  const transport = () => Object.assign(memory(), methods);
  const fixture = new Fixture({ transport, queue: () => "shop" }, DEFAULT_FEATURES, "shop");
  await assert.rejects(call(fixture), { name: "SuiteError", message });
  await fixture.close();
  assert.throws(() => fixture.assertNoViolation(), { name: "SuiteError", message });
}

function assertSubscriptionViolation(
  members: object,
  call: (subscription: Subscription) => unknown,
  message: RegExp,
): Promise<void> {
  const subscribe = resolvesWith({ maxConcurrentReceives: 1, close() {}, ...members });
  const run = async (fixture: Fixture) => await call((await fixture.subscribe()).subscription);
  return assertViolation({ subscribe }, run, message);
}

const INVALID_DELIVERY = /a delivery's 'body' is/;
const INVALID_DELIVERY_MEMBERS = [
  { body: undefined },
  { headers: undefined },
  { counting: null },
  { leaseUntilMs: NaN },
  { leaseUntilMs: "soon" },
];
const INVALID_RECEIVES = [
  { what: "does not return a promise", receive: () => [], message: /a promise/ },
  { what: "resolves with undefined", receive: resolvesWith(undefined), message: /an array/ },
  { what: "delivers null", receive: resolvesWith([null]), message: INVALID_DELIVERY },
  {
    what: "resolves with a sparse array",
    receive: resolvesWith([, DELIVERY]),
    message: INVALID_DELIVERY,
  },
  {
    what: "delivers the same object twice",
    receive: resolvesWith([DELIVERY]),
    message: /a new object/,
  },
  {
    what: "never waits on an empty queue",
    receive: resolvesWith([]),
    message: /waits while the queue is empty/,
  },
  ...INVALID_DELIVERY_MEMBERS.map((member) => ({
    what: `delivers a message with ${inspect(member)}`,
    receive: resolvesWith([{ ...DELIVERY, ...member }]),
    message: INVALID_DELIVERY,
  })),
];

for (const { what, receive, message } of INVALID_RECEIVES) {
  test(`the suite rejects a receive() that ${what}`, async () => {
    await assertSubscriptionViolation({ receive }, async (subscription) => {
      // Some violations only show after repeated calls. The bound is just a generous limit.
      for (let round = 0; round < 100_000; round++) await subscription.receive(1, 1_000);
    }, message);
  });
}

for (const maxConcurrentReceives of [undefined, 0, NaN]) {
  test(`the suite rejects a maxConcurrentReceives of ${maxConcurrentReceives}`, async () => {
    await assertSubscriptionViolation({ maxConcurrentReceives }, () => {}, /at least 1/);
  });
}

const INVALID_SETTLE_RESULTS = [
  { what: "undefined", result: undefined },
  { what: "too few results", result: [] },
  { what: "a result that is not a promise", result: ["settled"] },
  { what: "a promise of an unknown result", result: [Promise.resolve("done")] },
];

for (const { what, result } of INVALID_SETTLE_RESULTS) {
  test(`the suite rejects a settle() that returns ${what}`, async () => {
    await assertSubscriptionViolation(
      { settle: () => result },
      (subscription) =>
        subscription.settle([{ delivery: DELIVERY, settlement: { kind: "ack" } }])[0],
      /settle/,
    );
  });
}

for (const expiry of [undefined, NaN, Infinity, "soon"]) {
  test(`the suite rejects an extend() that resolves with ${inspect(expiry)}`, async () => {
    await assertSubscriptionViolation(
      { extend: resolvesWith(expiry) },
      (subscription) => subscription.extend!(DELIVERY),
      /a finite timestamp or null/,
    );
  });
}

// The last outcome is invalid because it has no `error`.
for (const outcomes of [undefined, [], [undefined], [{ status: "ok" }], [{ status: "failed" }]]) {
  test(`the suite rejects a publish() that resolves with ${inspect(outcomes)}`, async () => {
    const publish = (fixture: Fixture) => fixture.transport().publish("shop", [DELIVERY]);
    await assertViolation({ publish: resolvesWith(outcomes) }, publish, /outcome/);
  });
}

/** Runs the suite's test of `extend` on a subscription that returns these expiries, then null. */
async function runExtendTest(leaseUntilMs: number, expiries: number[]): Promise<void> {
  const subscribe = resolvesWith({
    maxConcurrentReceives: 1,
    receive: resolvesWith([{ ...DELIVERY, leaseUntilMs }]),
    extend: () => Promise.resolve(expiries.shift() ?? null),
    settle: () => [Promise.resolve("settled")],
    close() {},
  });
  const transport = () => Object.assign(memory(), { subscribe });
  const fixture = new Fixture({ transport, queue: () => "shop" }, DEFAULT_FEATURES, "shop");
  try {
    await leaseTests.find(({ title }) => title.startsWith("extend() moves"))!.run(fixture);
  } finally {
    await fixture.close();
  }
}

test("the suite rejects an extend() that returns the old expiry until the lease expires", async () => {
  const expiryMs = Date.now();
  await assert.rejects(runExtendTest(expiryMs, [expiryMs]), { message: /a later expiry/ });
});

test("the suite accepts an extend() whose rounded expiry only moves at the second call", async () => {
  const expiryMs = Date.now() + 3_600_000;
  await runExtendTest(expiryMs, [expiryMs, expiryMs + 1_000]);
});
