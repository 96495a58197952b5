/**
 * Tests browsing while the inspector applies a plan (`Plans.waitUntilFinished` in
 * `cli/inspector/plans.ts`). On RabbitMQ, a running plan holds the lock of its queue.
 *
 * The broker here is the memory transport with RabbitMQ's traits, so that the clock can be fake.
 * `brokers_test.ts` uses a real RabbitMQ.
 *
 * @module
 * @level short
 */

import { type FakeClock, fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import {
  type Answer,
  DEAD_LETTER_QUEUE,
  linkTo,
  memoryTransportWith,
  test,
  visibleText,
  Visit,
} from "./site.ts";

const PLAN_PATH = "/plan?queue=orders";

/** Starts a redrive of `count` dead letters, at one per second, on a broker that cannot peek. */
async function startRedrive(
  count: number,
  { hasLock = true } = {},
): Promise<{ visit: Visit; clock: FakeClock }> {
  const takeTurn = () => Promise.resolve(() => Promise.resolve());
  const transport = memoryTransportWith((inner) => ({
    capabilities: { ...inner.capabilities, peek: false },
    forLooks: hasLock ? { takeTurn } : {},
  }));
  const clock = fakeClock();
  const visit = new Visit({}, transport, { clock });
  await visit.fail(count);
  const plan = await answerWithin(clock, 5_000, visit.post(PLAN_PATH, { action: "redrive" }));
  await visit.post(linkTo("apply", plan ?? assert.fail("no plan was created")), { rate: "1" });
  return { visit, clock };
}

/** Advances the clock until the request is answered. Returns undefined if that takes over `ms`. */
async function answerWithin(
  clock: FakeClock,
  ms: number,
  request: Promise<Answer>,
): Promise<Answer | undefined> {
  let answer: Answer | undefined;
  void request.then((result) => answer = result);
  await clock.advance(0);
  for (let waitedMs = 0; answer === undefined && waitedMs < ms; waitedMs += 100) {
    await clock.advance(100);
  }
  return answer;
}

const BROWSING_REQUESTS = [
  { what: "the list of dead letters", path: DEAD_LETTER_QUEUE, form: {} },
  { what: "the list of causes", path: "/causes?queue=orders", form: {} },
  { what: "a dead letter's page", path: "/message?queue=orders&dead=true&ref=a", form: {} },
  { what: "a second plan", path: PLAN_PATH, form: { action: "drop" } },
];

for (const { what, path, form } of BROWSING_REQUESTS) {
  test(`during a slow redrive, ${what} is refused with the reason after 10 s`, async () => {
    const { visit, clock } = await startRedrive(60);
    const request = visit.post(path, form as Record<string, string>);

    assert.equal(await answerWithin(clock, 9_900, request), undefined);
    // One second is a margin for reading the request and rendering the page.
    const answer = await answerWithin(clock, 1_000, request);

    assert.equal(answer?.status, 409);
    assert.match(
      visibleText(answer),
      /Cannot browse 'orders.dlq': this inspector's redrive has locked the queue, and has finished \d+ of 60 messages/,
    );
  });
}

test("the list of dead letters waits for a short redrive, and no longer", async () => {
  const { visit, clock } = await startRedrive(3);

  const answer = await answerWithin(clock, 9_000, visit.post(DEAD_LETTER_QUEUE));

  assert.equal(answer?.status, 200);
  assert.equal((await visit.bq.size("orders")).ready, 3);
});

test("a slow redrive does not delay the list of another queue", async () => {
  const { visit, clock } = await startRedrive(60);
  const answer = await answerWithin(clock, 9_000, visit.post("/messages?queue=mails&dead=true"));
  assert.equal(answer?.status, 200);
});

test("a slow redrive does not delay the list of dead letters on a broker without a lock", async () => {
  const { visit, clock } = await startRedrive(60, { hasLock: false });
  const answer = await answerWithin(clock, 9_000, visit.post(DEAD_LETTER_QUEUE));
  assert.equal(answer?.status, 200);
});
