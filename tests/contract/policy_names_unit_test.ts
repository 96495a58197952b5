/**
 * Tests the two queue names that `decide` (`runtime/delivery/decide.ts`) chooses for a dead letter
 * under each broker's policy: the dead-letter queue, and the `original_queue` in the body.
 *
 * The _source queue_ is the queue that the message was received from, `shop-eu` unless a test sets
 * it. A _poison_ message has a body that is not a valid envelope.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { decide } from "../../runtime/delivery/decide.ts";
import type { DecideOptions, Outcome } from "../../runtime/delivery/decision.ts";
import { test } from "../fixtures/harness.ts";
import { blockOf, optionsWith, POLICIES, subjectWith } from "./decisions.ts";

const FAILED: Outcome = { kind: "failed", error: new Error("boom") };
const POISON: Outcome = { kind: "poison", cause: "not JSON" };

/** Returns the dead-letter queue for a message from `queue` that has no attempts left. */
function deadLetterQueueOn(
  broker: string,
  queue: string,
  overrides: Partial<DecideOptions> = {},
  outcome: Outcome = FAILED,
): string {
  const policy = POLICIES[broker] ?? assert.fail(broker);
  const { settlement } = decide(
    outcome,
    subjectWith({ queue }),
    policy,
    optionsWith({ maxAttempts: 1, deadLetter: true, ...overrides }),
  );
  assert(settlement.kind === "deadLetter", `${broker}: ${settlement.kind}`);
  return settlement.queue;
}

for (const broker of Object.keys(POLICIES)) {
  const defaultSuffix = broker === "sqs" ? "-dlq" : ".dlq";
  // Contract: C110.
  test(`the dead-letter queue on ${broker} is the source queue plus ${defaultSuffix} or deadLetterSuffix (G34)`, () => {
    assert.equal(deadLetterQueueOn(broker, "shop"), `shop${defaultSuffix}`);
    assert.equal(deadLetterQueueOn(broker, "shop", { deadLetterSuffix: "-bad" }), "shop-bad");
  });

  test(`deadLetterQueue names the dead-letter queue on ${broker}, and overrides any suffix (G34)`, () => {
    assert.equal(deadLetterQueueOn(broker, "shop", { deadLetterQueue: "graveyard" }), "graveyard");
    assert.equal(
      deadLetterQueueOn(broker, "shop", { deadLetterQueue: "graveyard", deadLetterSuffix: "-bad" }),
      "graveyard",
    );
  });

  test(`deadLetterQueue turns dead-lettering on for ${broker}, even if deadLetter is false (G30)`, () => {
    const named = { deadLetter: false, deadLetterQueue: "graveyard" };
    assert.equal(deadLetterQueueOn(broker, "shop", named), "graveyard");
    assert.equal(deadLetterQueueOn(broker, "shop", named, POISON), "graveyard");
  });

  test(`the policy of ${broker} is frozen`, () => {
    const policy = POLICIES[broker] ?? assert.fail(broker);
    const { poison, retryDelay, writeFailed } = policy;
    for (const [name, part] of Object.entries({ policy, poison, retryDelay, writeFailed })) {
      assert(Object.isFrozen(part), `${name} is not frozen`);
    }
  });
}

// Contract: C110.
test("the dead-letter suffix on sqs is inserted before a trailing .fifo", () => {
  assert.equal(deadLetterQueueOn("sqs", "shop.fifo"), "shop-dlq.fifo");
  assert.equal(
    deadLetterQueueOn("sqs", "shop.fifo", { deadLetterSuffix: "-bad" }),
    "shop-bad.fifo",
  );
  assert.equal(deadLetterQueueOn("sqs", "shop.fifo", { deadLetterQueue: "x" }), "x");
  assert.equal(deadLetterQueueOn("sqs", "shop.fifo.backup"), "shop.fifo.backup-dlq");
});

test("the partitions of a pulsar topic share one dead-letter topic", () => {
  const topic = "persistent://t/ns/shop-partition-3";
  assert.equal(deadLetterQueueOn("pulsar shared", topic), "persistent://t/ns/shop.dlq");
});

// Redis always dead-letters a poison message, even if dead-lettering is turned off.
for (const broker of ["redis legacy", "redis zset"]) {
  for (const onUnknownUrn of ["fail", "delete", "release", "dead_letter"] as const) {
    test(`poison on ${broker} goes to the default dead-letter queue with dead-lettering off and onUnknownUrn '${onUnknownUrn}' (C154)`, () => {
      const nullQueue = { onUnknownUrn, deadLetterQueue: null };
      assert.equal(deadLetterQueueOn(broker, "shop", nullQueue, POISON), "shop.dlq");
      const turnedOff = { onUnknownUrn, deadLetter: false };
      assert.equal(deadLetterQueueOn(broker, "shop", turnedOff, POISON), "shop.dlq");
    });
  }

  test(`deadLetterSuffix applies to poison on ${broker}, even if deadLetterQueue is null (C154)`, () => {
    const options = { deadLetterQueue: null, deadLetterSuffix: "-bad" };
    assert.equal(deadLetterQueueOn(broker, "shop", options, POISON), "shop-bad");
  });
}

// `meta.queue` is used unless it is blank. SQS, Service Bus and Kafka always use the source queue.
const ORIGINAL_QUEUE_CASES = [
  { broker: "memory", what: "set", metaQueue: "shop", expected: "shop" },
  { broker: "memory", what: "empty", metaQueue: "", expected: "shop-eu" },
  { broker: "memory", what: "ASCII whitespace", metaQueue: " \t\n", expected: "shop-eu" },
  { broker: "memory", what: "a no-break space", metaQueue: "\u00a0", expected: "\u00a0" },
  { broker: "memory", what: "null", metaQueue: null, expected: "shop-eu" },
  { broker: "memory", what: "missing", metaQueue: undefined, expected: "shop-eu" },
  { broker: "sqs", what: "set", metaQueue: "shop", expected: "shop-eu" },
  { broker: "service bus", what: "set", metaQueue: "shop", expected: "shop-eu" },
  { broker: "kafka", what: "set", metaQueue: "shop", expected: "shop-eu" },
  { broker: "kafka without tiers", what: "set", metaQueue: "shop", expected: "shop-eu" },
];
for (const { broker, what, metaQueue, expected } of ORIGINAL_QUEUE_CASES) {
  test(`original_queue on ${broker} is '${expected}' if meta.queue is ${what} (C109)`, () => {
    const { settlement } = decide(
      FAILED,
      subjectWith({ metaQueue }),
      POLICIES[broker] ?? assert.fail(broker),
      optionsWith({ maxAttempts: 1, deadLetter: true }),
    );
    assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
    assert.equal(blockOf(settlement.record)["original_queue"], expected);
  });
}

test("original_queue of a poison message is the source queue, not meta.queue (C109)", () => {
  const { settlement } = decide(
    POISON,
    subjectWith({ metaQueue: "shop" }),
    POLICIES["memory"] ?? assert.fail(),
    optionsWith({ deadLetter: true }),
  );
  assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
  assert.equal(blockOf(settlement.record)["original_queue"], "shop-eu");
});

test("original_queue on artemis is the source address::queue, although the policy's default is meta.queue (C109)", () => {
  const policy = POLICIES["artemis"]!;
  const delivery = subjectWith({ queue: "events::billing", metaQueue: "events" });
  const { settlement } = decide(
    FAILED,
    delivery,
    policy,
    optionsWith({ maxAttempts: 1, deadLetter: true }),
  );
  assert(settlement.kind === "deadLetter", `the settlement is '${settlement.kind}'`);
  assert.deepEqual(
    { queue: blockOf(settlement.record)["original_queue"], rule: policy.originalQueue },
    { queue: "events::billing", rule: "meta" },
  );
});
