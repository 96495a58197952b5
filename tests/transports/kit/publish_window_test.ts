/**
 * Tests `PublishWindow` (`transports/kit/publish_window.ts`), which batches publishes and gives
 * each message one outcome. The messages are strings, and the test answers for the broker.
 *
 * A batch is _open_ from when it is sent until it is answered. A _lane_, by default a queue, has
 * its own batches. Messages of one _ordering unit_, such as a key, must not overtake each other.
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

/** Creates a window. `sent` records each batch as its messages joined by spaces. */
function setUp(limits: BatchLimits, overrides: Partial<PublishWindowOptions<string>> = {}) {
  const clock = fakeClock();
  const closing = new AbortController();
  const sent: string[] = [];
  const openBatches: { batch: readonly PendingPublish<string>[]; done(): void }[] = [];
  const window = new PublishWindow<string>({
    closed: closing.signal,
    limits,
    send(_, batch) {
      sent.push(batch.map(({ message }) => message).join(" "));
      for (const pending of batch) pending.sent = true;
      return new Promise((done) => openBatches.push({ batch, done }));
    },
    ...overrides,
  });
  /** Answers the oldest open batch. With `alone`, a failure does not spread to later messages. */
  const answerBatch = async (outcome: PublishOutcome = CONFIRMED, alone = false): Promise<void> => {
    await clock.advance(0);
    const { batch, done } = openBatches.shift()!;
    for (const { end } of batch) end(outcome, alone);
    done();
    await clock.advance(0);
  };
  return { window, clock, closing, sent, answerBatch };
}

async function statuses(publishing: Promise<readonly PublishOutcome[]>): Promise<string> {
  return (await publishing).map(({ status }) => status).join(" ");
}

async function errorMessages(publishing: Promise<readonly PublishOutcome[]>): Promise<string[]> {
  return (await publishing).map((outcome) => "error" in outcome ? outcome.error.message : "");
}

test("publishes in the same tick share batches, in order and within maxItems and maxOpen", async () => {
  const { window, sent, answerBatch, clock } = setUp({ maxItems: 3, maxOpen: 2 });
  const calls = [["a", "b"], [], ["c", "d", "e"], ["f", "g"]].map((messages) =>
    window.publish("q", messages)
  );
  await clock.advance(0);
  assert.deepEqual(sent, ["a b c", "d e f"]);
  for (let batches = 0; batches < 3; batches++) await answerBatch();
  assert.deepEqual(sent, ["a b c", "d e f", "g"]);
  assert.deepEqual((await Promise.all(calls)).map(({ length }) => length), [2, 0, 3, 2]);
});

test("batches respect maxBytes and maxOpenBytes, and an oversized message is sent alone", async () => {
  const limits = { maxItems: 9, maxOpen: 9, maxBytes: 4, maxOpenBytes: 6 };
  const { window, clock, sent, answerBatch } = setUp(limits, { bytesOf: (text) => text.length });
  const publishing = window.publish("q", ["aa", "bb", "c", "dddddd", "e"]);
  await clock.advance(0);
  assert.deepEqual(sent, ["aa bb", "c", "dddddd"]);
  await answerBatch();
  await answerBatch();
  // "dddddd" is still open and uses all 6 bytes of `maxOpenBytes`, so "e" must wait.
  assert.equal(sent.length, 3);
  await answerBatch();
  await answerBatch();
  assert.equal(sent.at(-1), "e");
  assert.equal((await publishing).length, 5);
});

test("a queue that has reached maxOpen does not delay another queue", async () => {
  const { window, sent, clock } = setUp({ maxItems: 1, maxOpen: 1 });
  void window.publish("slow", ["a", "b"]);
  void window.publish("other", ["c"]);
  await clock.advance(0);
  assert.deepEqual(sent, ["a", "c"]);
});

const CANCELLATIONS = [
  { trigger: "deadline", error: /time is over/ },
  { trigger: "close", error: /is closed/ },
];

for (const { trigger, error } of CANCELLATIONS) {
  test(`at a ${trigger}, sent messages become uncertain, and the others fail and are never sent`, async () => {
    const { window, sent, clock, closing, answerBatch } = setUp({ maxItems: 1, maxOpen: 1 });
    const deadline = new AbortController();
    const publishing = window.publish("q", ["a", "b"], deadline.signal);
    await clock.advance(0);
    (trigger === "close" ? closing : deadline).abort();
    assert.equal(await statuses(publishing), "uncertain failed");
    assert.match((await errorMessages(publishing))[1]!, error);
    assert.equal(await statuses(window.publish("q", ["c"], deadline.signal)), "failed");

    // A late confirmation changes nothing.
    await answerBatch();
    assert.deepEqual(sent, ["a"]);
    assert.equal(await statuses(publishing), "uncertain failed");
  });
}

test("the error of a message that is unsent at its deadline quotes obstacleOf()", async () => {
  const { window } = setUp({ maxItems: 1, maxOpen: 1 }, {
    obstacleOf: () => new Error("throttled"),
  });
  assert.deepEqual(await errorMessages(window.publish("q", ["a"], AbortSignal.abort())), [
    "Cannot publish to 'q': throttled",
  ]);
});

const UNCONFIRMED_OUTCOMES = [
  failedOutcome("publish", new Error("why")),
  uncertainOutcome("publish", new Error("why")),
];

for (const outcome of UNCONFIRMED_OUTCOMES) {
  test(`if a message's outcome is '${outcome.status}', later messages of the same call and ordering unit fail unsent`, async () => {
    // A message's ordering unit is its first letter.
    const { window, sent, answerBatch } = setUp({ maxItems: 1, maxOpen: 1 }, {
      unitOf: ([key]) => key,
    });
    const first = window.publish("q", ["a1", "b1", "a2"]);
    const second = window.publish("q", ["a3"]);
    for (const next of [outcome, CONFIRMED, CONFIRMED]) await answerBatch(next);
    assert.equal(await statuses(first), `${outcome.status} confirmed failed`);
    assert.equal(await statuses(second), "confirmed");
    assert.deepEqual(sent, ["a1", "b1", "a3"]);
  });
}

test("a message that can never be sent does not fail later messages of its ordering unit", async () => {
  const ordered = setUp({ maxItems: 1, maxOpen: 1 }, { unitOf: () => "all" });
  const publishing = ordered.window.publish("q", [
    new Error("no text"),
    "large",
    "unwritable",
    "a",
  ]);
  await ordered.answerBatch(tooLargeOutcome("publish", "why"));
  await ordered.answerBatch(failedOutcome("publish", new Error("why")), true);
  await ordered.answerBatch();
  assert.equal(await statuses(publishing), "failed failed failed confirmed");
});

test("a failed message without an ordering unit does not fail later messages", async () => {
  const { window, answerBatch } = setUp({ maxItems: 1, maxOpen: 1 });
  const unordered = window.publish("q", ["a", "b"]);
  await answerBatch(failedOutcome("publish", new Error("why")));
  await answerBatch();
  assert.equal(await statuses(unordered), "failed confirmed");
});

test("if send() throws, its messages become uncertain or failed, and the next batch is sent", async () => {
  const { window } = setUp({ maxItems: 2, maxOpen: 1 }, {
    send(_, [first]) {
      first!.sent = true;
      throw new Error("cut");
    },
  });
  // The batches are "a b" and "c", and only the first message of each was sent.
  assert.equal(await statuses(window.publish("q", ["a", "b", "c"])), "uncertain failed uncertain");
});

test("a batch stays open until each of its messages is answered or reaches its deadline", async () => {
  const batches: (readonly PendingPublish<string>[])[] = [];
  const { window, clock } = setUp({ maxItems: 2, maxOpen: 1 }, {
    send: (_, batch, ended) => {
      batches.push(batch);
      return ended;
    },
  });
  const deadline = new AbortController();
  void window.publish("q", ["a"], deadline.signal);
  void window.publish("q", ["b", "c"]);
  await clock.advance(0);

  // The first batch is "a b". Confirming "b" leaves it open until the deadline of "a".
  batches[0]![1]!.end(CONFIRMED);
  await clock.advance(0);
  assert.equal(batches.length, 1);
  deadline.abort();
  await clock.advance(0);
  assert.equal(batches.length, 2);
});

test("with laneOf(), messages are batched by lane instead of by queue", async () => {
  const { window, sent, clock } = setUp({ maxItems: 9, maxOpen: 1 }, {
    laneOf: (text) => text[0]!,
  });
  void window.publish("q", ["a1", "b1", "a2"]);
  void window.publish("other", ["b2"]);
  await clock.advance(0);
  assert.deepEqual(sent, ["a1 a2", "b1 b2"]);
});

test("a deferred message does not block the next batch, but drained() waits for it", async () => {
  let first: PendingPublish<string> | undefined;
  const { window, clock } = setUp({ maxItems: 1, maxOpen: 1 }, {
    send(_, [pending]) {
      if (first === undefined) {
        first = pending!;
        first.deferred = true;
      } else {
        pending!.end(CONFIRMED);
      }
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
  assert.equal(await statuses(late), "confirmed");
  assert.equal(drained, true);
});

test("on a full queue, a retry's copy fails after 1 s, but a dead letter waits for the write timeout", async () => {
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
  const failed: { queue: string; isFull: boolean }[] = [];
  // A write to the delivery's own queue is a copy, and a write to another is a dead letter.
  for (const queue of ["orders", "orders.dlq"]) {
    const delivery = { queue: "orders", body: new Uint8Array(), headers: {}, counting: {} };
    book.write({ delivery, handle: null }, queue, (signal) => window.publish(queue, ["a"], signal))
      .catch((error) => failed.push({ queue, isFull: isFullError(error) }));
  }
  await clock.advance(999);
  assert.deepEqual(failed, []);
  await clock.advance(1);
  assert.deepEqual(failed, [{ queue: "orders", isFull: true }]);

  // A write times out after 20 s, of which 1 s has passed.
  await clock.advance(18_999);
  assert.equal(failed.length, 1);
  await clock.advance(1);
  assert.equal(failed.length, 2);
});
