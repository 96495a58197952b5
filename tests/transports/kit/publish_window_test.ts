/**
 * The publish window and its batches, on a broker that answers when the test says so.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import {
  type BatchLimits,
  failedOutcome,
  markFull,
  type PendingPublish,
  type PublishOutcome,
  PublishWindow,
  type PublishWindowOptions,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { DeliveryBook } from "../../../transports/kit/book.ts";
import { isFullError } from "../../../transports/kit/rules.ts";
import { test } from "../../fixtures/harness.ts";

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** A window of texts. `sent` has each batch, its messages joined by spaces. */
function made(limits: BatchLimits, more: Partial<PublishWindowOptions<string>> = {}) {
  const clock = fakeClock();
  const closing = new AbortController();
  const sent: string[] = [];
  const open: { batch: readonly PendingPublish<string>[]; done(): void }[] = [];
  const window = new PublishWindow<string>({
    closed: closing.signal,
    limits,
    send(_, batch) {
      sent.push(batch.map(({ message }) => message).join(" "));
      for (const pending of batch) pending.sent = true;
      return new Promise((done) => open.push({ batch, done }));
    },
    ...more,
  });
  /** Answers the oldest open batch. */
  const answer = async (outcome: PublishOutcome = CONFIRMED, alone = false): Promise<void> => {
    await clock.advance(0);
    const { batch, done } = open.shift()!;
    for (const { end } of batch) end(outcome, alone);
    done();
    await clock.advance(0);
  };
  return { window, clock, closing, sent, answer };
}

async function statuses(publishing: Promise<readonly PublishOutcome[]>): Promise<string> {
  return (await publishing).map(({ status }) => status).join(" ");
}

async function reasons(publishing: Promise<readonly PublishOutcome[]>): Promise<string[]> {
  return (await publishing).map((one) => "error" in one ? one.error.message : "");
}

test("the calls of one tick share batches, in order and within the limits", async () => {
  const { window, sent, answer, clock } = made({ maxItems: 3, maxOpen: 2 });
  const calls = [["a", "b"], [], ["c", "d", "e"], ["f", "g"]].map((one) =>
    window.publish("q", one)
  );
  await clock.advance(0);
  assert.deepEqual(sent, ["a b c", "d e f"]);
  for (let batches = 0; batches < 3; batches++) await answer();
  assert.deepEqual(sent, ["a b c", "d e f", "g"]);
  assert.deepEqual((await Promise.all(calls)).map(({ length }) => length), [2, 0, 3, 2]);
});

test("batches keep to the limits in bytes, and a larger message travels alone", async () => {
  const limits = { maxItems: 9, maxOpen: 9, maxBytes: 4, maxOpenBytes: 6 };
  const { window, clock, sent, answer } = made(limits, { bytesOf: (text) => text.length });
  const publishing = window.publish("q", ["aa", "bb", "c", "dddddd", "e"]);
  await clock.advance(0);
  assert.deepEqual(sent, ["aa bb", "c", "dddddd"]);
  await answer();
  await answer();
  assert.equal(sent.length, 3);
  await answer();
  await answer();
  assert.equal(sent.at(-1), "e");
  assert.equal((await publishing).length, 5);
});

test("a full window of one queue delays no other queue", async () => {
  const { window, sent, clock } = made({ maxItems: 1, maxOpen: 1 });
  void window.publish("slow", ["a", "b"]);
  void window.publish("other", ["c"]);
  await clock.advance(0);
  assert.deepEqual(sent, ["a", "c"]);
});

test("at a deadline or a close, what was sent is uncertain, and the rest is never sent", async () => {
  for (const end of ["deadline", "close"]) {
    const { window, sent, clock, closing, answer } = made({ maxItems: 1, maxOpen: 1 });
    const deadline = new AbortController();
    const publishing = window.publish("q", ["a", "b"], deadline.signal);
    await clock.advance(0);
    (end === "close" ? closing : deadline).abort();
    assert.equal(await statuses(publishing), "uncertain failed");
    assert.match((await reasons(publishing))[1]!, end === "close" ? /is closed/ : /time is over/);
    assert.equal(await statuses(window.publish("q", ["c"], deadline.signal)), "failed");
    await answer();
    assert.deepEqual([sent, await statuses(publishing)], [["a"], "uncertain failed"]);
  }
});

test("a deadline names what kept a message back", async () => {
  const { window } = made({ maxItems: 1, maxOpen: 1 }, {
    obstacleOf: () => new Error("throttled"),
  });
  assert.deepEqual(await reasons(window.publish("q", ["a"], AbortSignal.abort())), [
    "Cannot publish to 'q': throttled",
  ]);
});

test("no message overtakes an unconfirmed one of its call and ordering unit", async () => {
  const cause = new Error("why");
  for (const outcome of [failedOutcome("publish", cause), uncertainOutcome("publish", cause)]) {
    const { window, sent, answer } = made({ maxItems: 1, maxOpen: 1 }, { unitOf: ([key]) => key });
    const first = window.publish("q", ["a1", "b1", "a2"]);
    const second = window.publish("q", ["a3"]);
    for (const next of [outcome, CONFIRMED, CONFIRMED]) await answer(next);
    assert.equal(await statuses(first), `${outcome.status} confirmed failed`);
    assert.deepEqual([await statuses(second), sent], ["confirmed", ["a1", "b1", "a3"]]);
  }
});

test("a message that can never be sent, or that has no ordering unit, fails alone", async () => {
  const ordered = made({ maxItems: 1, maxOpen: 1 }, { unitOf: () => "all" });
  const publishing = ordered.window.publish("q", [
    new Error("no text"),
    "large",
    "unwritable",
    "a",
  ]);
  await ordered.answer(tooLargeOutcome("publish", "why"));
  await ordered.answer(failedOutcome("publish", new Error("why")), true);
  await ordered.answer();
  assert.equal(await statuses(publishing), "failed failed failed confirmed");
  const { window, answer } = made({ maxItems: 1, maxOpen: 1 });
  const unordered = window.publish("q", ["a", "b"]);
  await answer(failedOutcome("publish", new Error("why")));
  await answer();
  assert.equal(await statuses(unordered), "failed confirmed");
});

test("a send that throws ends its batch, and the next one is sent", async () => {
  const { window } = made({ maxItems: 2, maxOpen: 1 }, {
    send(_, [first]) {
      first!.sent = true;
      throw new Error("cut");
    },
  });
  assert.equal(await statuses(window.publish("q", ["a", "b", "c"])), "uncertain failed uncertain");
});

test("a batch has ended when each of its messages has, by an answer or by its deadline", async () => {
  const batches: (readonly PendingPublish<string>[])[] = [];
  const { window, clock } = made({ maxItems: 2, maxOpen: 1 }, {
    send: (_, batch, ended) => (batches.push(batch), ended),
  });
  const deadline = new AbortController();
  void window.publish("q", ["a"], deadline.signal);
  void window.publish("q", ["b", "c"]);
  await clock.advance(0);
  batches[0]![1]!.end(CONFIRMED);
  await clock.advance(0);
  assert.equal(batches.length, 1);
  deadline.abort();
  await clock.advance(0);
  assert.equal(batches.length, 2);
});

test("the lanes of a queue have batches of their own", async () => {
  const { window, sent, clock } = made({ maxItems: 9, maxOpen: 1 }, { laneOf: (text) => text[0]! });
  void window.publish("q", ["a1", "b1", "a2"]);
  void window.publish("other", ["b2"]);
  await clock.advance(0);
  assert.deepEqual(sent, ["a1 a2", "b1 b2"]);
});

test("a deferred message stays open while the next batch leaves, and drained() waits for it", async () => {
  let first: PendingPublish<string> | undefined;
  const { window, clock } = made({ maxItems: 1, maxOpen: 1 }, {
    send(_, [pending]) {
      if (first === undefined) (first = pending!).deferred = true;
      else pending!.end(CONFIRMED);
      return Promise.resolve();
    },
  });
  const late = window.publish("q", ["a"]);
  let drained = false;
  void window.drained().then(() => drained = true);
  assert.equal(await statuses(window.publish("q", ["b"])), "confirmed");
  await clock.advance(0);
  assert.equal(drained, false);
  first!.end(CONFIRMED);
  await clock.advance(0);
  assert.deepEqual([await statuses(late), drained], ["confirmed", true]);
});

test("a copy that a full queue holds back fails after a second, and a dead letter waits", async () => {
  const clock = fakeClock();
  const closing = new AbortController();
  const window = new PublishWindow<string>({
    closed: closing.signal,
    limits: { maxItems: 3, maxOpen: 2 },
    send: (_queue, _batch, ended) => ended,
    obstacleOf: () => markFull(new Error("no credit")),
  });
  const options = { prefetch: 1, receiving: closing.signal, lost() {} };
  const book = new DeliveryBook<null>("orders", options, clock);
  const failed: [string, boolean][] = [];
  for (const queue of ["orders", "orders.dlq"]) {
    const delivery = { queue: "orders", body: new Uint8Array(), headers: {}, counting: {} };
    book.write({ delivery, handle: null }, queue, (over) => window.publish(queue, ["a"], over))
      .catch((error) => failed.push([queue, isFullError(error)]));
  }
  await clock.advance(999);
  assert.deepEqual(failed, []);
  await clock.advance(1);
  assert.deepEqual(failed, [["orders", true]]);
  await clock.advance(19_000);
  assert.equal(failed.length, 2);
});
