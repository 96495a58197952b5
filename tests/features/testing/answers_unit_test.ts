/**
 * Tests that the transport suite finds answers that break the interfaces of a transport.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import type { Delivery, Subscription } from "@bq/core/transport";
import { Fixture } from "../../../features/testing/suite/fixture.ts";
import { DEFAULT_FEATURES } from "../../../features/testing/suite/harness.ts";
import { leaseTests } from "../../../features/testing/suite/lease.ts";
import { test } from "../../fixtures/harness.ts";

const DELIVERY: Delivery = { queue: "shop", body: new Uint8Array(), headers: {}, counting: {} };

const answering = (answer: unknown) => () => Promise.resolve(answer);

/** Fails unless the call is refused, and the fixture remembers that for the end of its test. */
async function assertFound(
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

function assertFoundInSubscription(
  members: object,
  call: (subscription: Subscription) => unknown,
  message: RegExp,
): Promise<void> {
  const subscribe = answering({ maxConcurrentReceives: 1, close() {}, ...members });
  const run = async (fixture: Fixture) => await call((await fixture.subscribe()).subscription);
  return assertFound({ subscribe }, run, message);
}

test("the suite finds a receive with a wrong answer", async () => {
  const wrongMembers = [
    { body: undefined },
    { headers: undefined },
    { counting: null },
    { leaseUntilMs: NaN },
    { leaseUntilMs: "soon" },
  ];
  const rows: [receive: () => unknown, message: RegExp][] = [
    [() => [], /a promise/],
    [answering(undefined), /an array/],
    [answering([null]), /a delivery's 'body' is/],
    [answering([, DELIVERY]), /a delivery's 'body' is/],
    [answering([DELIVERY]), /a new object/],
    [answering([]), /waits while the queue is empty/],
  ];
  for (const wrong of wrongMembers) {
    rows.push([answering([{ ...DELIVERY, ...wrong }]), /a delivery's 'body' is/]);
  }
  for (const [receive, message] of rows) {
    await assertFoundInSubscription({ receive }, async (subscription) => {
      for (let round = 0; round < 100_000; round++) await subscription.receive(1, 1_000);
    }, message);
  }
});

test("the suite finds a subscription that allows no receive", async () => {
  for (const maxConcurrentReceives of [undefined, 0, NaN]) {
    await assertFoundInSubscription({ maxConcurrentReceives }, () => {}, /at least 1/);
  }
});

test("the suite finds a settle with a wrong answer", async () => {
  for (const answer of [undefined, [], ["settled"], [Promise.resolve("done")]]) {
    await assertFoundInSubscription(
      { settle: () => answer },
      (subscription) =>
        subscription.settle([{ delivery: DELIVERY, settlement: { kind: "ack" } }])[0],
      /settle/,
    );
  }
});

test("the suite finds an extend that gives no time", async () => {
  for (const answer of [undefined, NaN, Infinity, "soon"]) {
    const extend = answering(answer);
    await assertFoundInSubscription(
      { extend },
      (made) => made.extend!(DELIVERY),
      /a finite timestamp or null/,
    );
  }
});

test("the suite finds a publish with a wrong outcome", async () => {
  for (const answer of [undefined, [], [undefined], [{ status: "ok" }], [{ status: "failed" }]]) {
    const publish = (fixture: Fixture) => fixture.transport().publish("shop", [DELIVERY]);
    await assertFound({ publish: answering(answer) }, publish, /outcome/);
  }
});

/** Runs the suite's test of `extend` on a subscription that returns these expiries, then null. */
async function runExtendTest(leaseUntilMs: number, expiries: number[]): Promise<void> {
  const subscribe = answering({
    maxConcurrentReceives: 1,
    receive: answering([{ ...DELIVERY, leaseUntilMs }]),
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

test("the suite finds an extend that returns the old expiry until the lease ends", async () => {
  const endMs = Date.now();
  await assert.rejects(runExtendTest(endMs, [endMs]), { message: /a later expiry/ });
});

test("the suite accepts an extend that rounds the expiry", async () => {
  const endMs = Date.now() + 3_600_000;
  await runExtendTest(endMs, [endMs, endMs + 1_000]);
});
