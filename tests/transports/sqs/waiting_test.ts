/**
 * Tests that messages which wait in a worker do not use up a queue's `maxReceiveCount`
 * (`receiving/copies.ts` and `lambda/waiting.ts` in `transports/sqs/`), and the cost of
 * prefetching.
 *
 * SQS counts every receive, and dead-letters a message beyond that limit even if it never failed.
 * So when a waiting message has at most two receives left, the transport replaces it with a _copy_,
 * whose count starts from scratch. A FIFO message is not copied, because that would break the
 * order. A _lease_ is a message's visibility timeout.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RateLimitError } from "@bq/core";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { systemClock } from "@bq/core/transport";
import { sqsLambda, type SqsRecord, type SqsTransport } from "@bq/sqs";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { envelope, URN } from "../../fixtures/client.ts";
import {
  assertDeferredCrasherIsDeadLettered,
  assertKeepsLeases,
  assertOnlyCrashingMessageIsMoved,
  assertOutlastsDeferrals,
  assertOutlastsPauses,
  type CountingQueue,
} from "../../fixtures/counted_returns.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

/** Registers a test on a queue that has a RedrivePolicy. */
function redrivePolicyTest(
  name: string,
  { maxReceiveCount = 4, leaseSeconds = 30, fifo = false },
  work: (queue: CountingQueue & { readonly fixture: Fixture }) => Promise<void>,
): void {
  test(name, () =>
    withFixture(broker().url, async (fixture) => {
      const { peer, queue, dead } = fixture;
      const deadLetterTargetArn = `arn:aws:sqs:us-east-1:000000000000:${dead}`;
      await peer.call("SetQueueAttributes", {
        QueueUrl: await peer.urlOf(queue),
        Attributes: {
          VisibilityTimeout: `${leaseSeconds}`,
          RedrivePolicy: JSON.stringify({ deadLetterTargetArn, maxReceiveCount }),
        },
      });
      const bodies: string[] = [];
      const moved = async (): Promise<string[]> => {
        bodies.push(...(await peer.receive(dead, 10, 600, 0)).map(({ Body }) => Body));
        return bodies;
      };
      await work({ fixture, make: () => fixture.make(), moved });
    }, { fifo }), { ignore, timeoutMs: 240_000 });
}

/** Creates a transport that gets `AccessDenied` for commands whose name starts with `action`. */
function transportDeniedTo(fixture: Fixture, action: string): SqsTransport {
  const refusal = { name: "AccessDenied", $metadata: { httpStatusCode: 403 } };
  const send: typeof fixture.sdk.send = (command, options) =>
    command.constructor.name.startsWith(action)
      ? Promise.reject(Object.assign(new Error("no"), refusal))
      : fixture.sdk.send(command, options);
  return fixture.make({ client: { send } });
}

/** Creates a Lambda record on its third receive, one below these tests' default limit. */
function recordNearLimit(queue: string, overrides: Partial<SqsRecord> = {}): SqsRecord {
  return {
    messageId: "late",
    receiptHandle: "receipt",
    body: envelope({}),
    attributes: { ApproximateReceiveCount: "3", MessageGroupId: "one" },
    eventSourceARN: `arn:aws:sqs:us-east-1:000000000000:${queue}`,
    ...overrides,
  };
}

/** Invokes a paused function twice with one record. Returns its warnings as `code: message`. */
async function lambdaWarnings(
  fixture: Fixture,
  record: SqsRecord,
  transport?: SqsTransport,
): Promise<string[]> {
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 9 }, transport);
  bq.handle(URN, () => {}).pause();
  const invoke = sqsLambda(bq, { reportBatchItemFailures: true });
  for (let call = 0; call < 2; call++) await invoke({ Records: [record] });
  return seen.of("warning").map(({ code, message }) => `${code}: ${message}`);
}

// Contract: S26.
redrivePolicyTest(
  "waiting messages survive more pauses than maxReceiveCount",
  {},
  (queue) => assertOutlastsPauses(queue, 6),
);
redrivePolicyTest(
  "a message survives more deferrals than maxReceiveCount",
  {},
  (queue) => assertOutlastsDeferrals(queue, 6),
);
redrivePolicyTest("the lease of a message that waits for a rate limit is extended", {
  maxReceiveCount: 3,
  leaseSeconds: 2,
}, assertKeepsLeases);
redrivePolicyTest(
  "SQS dead-letters a message that crashes its workers, but not the messages received with it",
  { leaseSeconds: 1 },
  assertOnlyCrashingMessageIsMoved,
);
redrivePolicyTest(
  "a message that crashes its workers is dead-lettered, even if it is deferred between crashes",
  { maxReceiveCount: 5, leaseSeconds: 1 },
  assertDeferredCrasherIsDeadLettered,
);

for (const fifo of [false, true]) {
  const kind = fifo ? "FIFO" : "standard";
  redrivePolicyTest(
    `a ${kind} queue causes a promiseLimited warning only for options whose guarantee it limits`,
    { fifo },
    async ({ fixture }) => {
      const warningsOf = async (options: object): Promise<string[]> => {
        const { bq, seen } = fixture.client({ deadLetter: true, ...options });
        await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
        return seen.of("warning").map(({ code }) => code);
      };
      assert.deepEqual(await warningsOf({}), []);
      // A circuit breaker makes messages wait, which uses up the receives of a FIFO queue.
      assert.deepEqual(await warningsOf({ circuitBreaker: true }), fifo ? ["promiseLimited"] : []);
      // `perKey` makes messages wait too, and promises an order that a standard queue does not
      // keep.
      assert.deepEqual(await warningsOf({ concurrency: { max: 2, perKey: 1 } }), [
        "promiseLimited",
      ]);
    },
  );
}

redrivePolicyTest(
  "requeuing a FIFO message with one receive left emits a warning",
  { fifo: true },
  async ({ fixture }) => {
    await fixture.client().bq.publish(SAMPLE_URN, {});
    const warnings: string[] = [];
    const transport = await fixture.transport(fixture.make(), {
      emit: (event) => {
        if (event.type === "warning") warnings.push(event.message);
      },
    });
    const subscription = await fixture.subscribe(transport);
    const warningCounts: number[] = [];
    for (let receives = 1; receives <= 3; receives++) {
      const [delivery] = await subscription.receive(1, 30_000);
      await settleOne(subscription, delivery!, { kind: "return", unstarted: true });
      warningCounts.push(warnings.length);
    }
    await subscription.close();
    // `maxReceiveCount` is 4, so one receive is left after the third.
    assert.deepEqual(warningCounts, [0, 0, 1]);
    assert.match(warnings[0]!, /is being requeued with only one receive left/);
  },
);

redrivePolicyTest(
  "if SQS refuses a copy, the worker warns and requeues the original",
  { maxReceiveCount: 2 },
  async ({ fixture }) => {
    await fixture.peer.send(fixture.queue, envelope({}));
    const { bq, seen } = fixture.client(
      { maxAttempts: 1 },
      transportDeniedTo(fixture, "SendMessage"),
    );
    // The message waits for its batch to fill, until the pause requeues it.
    bq.handleBatch(URN, () => {}, { maxSize: 2, maxWaitMs: 600_000 });
    void bq.run();
    await eventually(() => bq.health().queues[0]?.inFlight === 1);
    bq.pause();
    await seen.waitFor("returned");
    const codes = seen.of("warning").map(({ code }) => code);
    assert.ok(codes.includes("returnRefused"), `the warnings are [${codes}]`);
  },
);

redrivePolicyTest(
  "a worker that cannot read the RedrivePolicy warns only if its messages may have to wait",
  {},
  async ({ fixture }) => {
    for (const circuitBreaker of [false, true]) {
      const transport = transportDeniedTo(fixture, "GetQueueAttributes");
      const { bq, seen } = fixture.client({ deadLetter: true, circuitBreaker }, transport);
      await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
      const warnings = seen.of("warning").filter(({ code }) => code === "promiseLimited")
        .map(({ message }) => message);
      assert.deepEqual(
        warnings.map((message) => /Allow sqs:GetQueueAttributes/.test(message)),
        circuitBreaker ? [true] : [],
        `with circuitBreaker ${circuitBreaker}, the warnings are [${warnings}]`,
      );
    }
  },
);

redrivePolicyTest(
  "copying a message warns once if it has ten attributes, but not if it has nine",
  {},
  async ({ fixture }) => {
    // SQS allows ten attributes, and a copy needs one for its crash count.
    for (const count of [9, 10]) {
      const messageAttributes = Object.fromEntries(
        Array.from(
          { length: count },
          (_, n) => [`h${n}`, { dataType: "String", stringValue: "x" }],
        ),
      );
      const warnings = await lambdaWarnings(
        fixture,
        recordNearLimit(fixture.queue, { messageAttributes }),
      );
      assert.deepEqual(
        warnings.map((text) => /^promiseLimited: .*has the maximum of 10 attributes/.test(text)),
        count === 10 ? [true] : [],
        `with ${count} attributes, the warnings are [${warnings}]`,
      );
    }
  },
);

redrivePolicyTest(
  "sqsLambda() warns once that waiting uses up the receives of a FIFO queue",
  { fifo: true },
  async ({ fixture }) => {
    const warnings = await lambdaWarnings(fixture, recordNearLimit(fixture.queue));
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /^promiseLimited: .*After 4 receives, SQS moves such messages/);
    assert.match(warnings[0]!, /On a FIFO queue, keep maxReceiveCount/);
  },
);

const NO_COPY_WARNINGS = {
  SendMessage: /^returnRefused: .*could not replace the message with a fresh copy/,
  GetQueueAttributes: /^returnRefused: .*could not be replaced with fresh copies/,
};

for (const [action, expected] of Object.entries(NO_COPY_WARNINGS)) {
  redrivePolicyTest(
    `sqsLambda() warns once that it cannot copy a message if ${action} is denied`,
    {},
    async ({ fixture }) => {
      const record = recordNearLimit(fixture.queue);
      const warnings = await lambdaWarnings(fixture, record, transportDeniedTo(fixture, action));
      assert.equal(warnings.length, 1);
      assert.match(warnings[0]!, expected);
    },
  );
}

for (const concurrency of [1, 10]) {
  redrivePolicyTest(
    `with concurrency ${concurrency}, a worker prefetches at most ten messages, and needs at most two requests per message`,
    {},
    async ({ fixture }) => {
      const { bq, seen } = fixture.client({ concurrency });
      await bq.publishMany(
        Array.from({ length: 200 }, (_, n) => ({ message: SAMPLE_URN, data: { n } })),
      );
      let peakInFlight = 0;
      bq.handle(SAMPLE_URN, () => {
        peakInFlight = Math.max(peakInFlight, bq.health().queues[0]!.inFlight);
      });
      void bq.run();
      await seen.waitFor(() => seen.of("handled").length === 200, { timeoutMs: 90_000 });
      const requests = ["ReceiveMessage", "DeleteMessageBatch"].flatMap((name) =>
        fixture.inputsOf(name)
      ).length;
      assert.ok(peakInFlight <= concurrency + 10, `${peakInFlight} messages were in flight`);
      // The budget is the cost without prefetching: a receive and a delete per round of handlers.
      // The extra four are a margin for the last polls, which find nothing.
      assert.ok(requests <= 2 * 200 / concurrency + 4, `the worker sent ${requests} requests`);
      assert.deepEqual(fixture.inputsOf("ChangeMessageVisibilityBatch"), []);
    },
  );
}

redrivePolicyTest(
  "sqsLambda() copies waiting messages near maxReceiveCount, and reports the others as failures",
  {},
  async ({ fixture }) => {
    const { bq } = fixture.client({ maxAttempts: 9, concurrency: 1 });
    bq.handle(URN, ({ n }) => {
      throw n === 0 ? new Error("no") : new RateLimitError(600_000);
    });
    // Message 0 fails, and the others wait for the rate limit. Messages 1 and 2 are copied, but
    // message 3 is only on its first receive.
    const Records = [3, 3, 3, 1].map((count, n): SqsRecord => ({
      messageId: `${n}`,
      receiptHandle: `receipt-${n}`,
      body: envelope({ data: `{"n":${n}}` }),
      attributes: { ApproximateReceiveCount: `${count}` },
      eventSourceARN: `arn:aws:sqs:us-east-1:000000000000:${fixture.queue}`,
    }));
    const { batchItemFailures } = await sqsLambda(bq, { reportBatchItemFailures: true })({
      Records,
    });
    assert.deepEqual(batchItemFailures.map(({ itemIdentifier }) => itemIdentifier), ["0", "3"]);
    assert.equal((await bq.size(fixture.queue)).delayed, 2);
  },
);

// Each poll in flight could receive the message again, and so use up its receives. The polls are
// due to finish at 3 s, and the message stays hidden until then, but for at least one second.
const PENDING_POLLS = [
  { when: "on time", elapsedMs: 1_000, hiddenSeconds: 2 },
  { when: "overdue", elapsedMs: 4_000, hiddenSeconds: 1 },
];

for (const { when, elapsedMs, hiddenSeconds } of PENDING_POLLS) {
  const name = `a stopping worker hides a requeued message from pending polls that are ${when}`;
  redrivePolicyTest(name, { fifo: true }, async ({ fixture }) => {
    const { peer, queue, sdk } = fixture;
    await fixture.client().bq.publish(SAMPLE_URN, {});
    // All polls but the first stay pending until the test resolves this promise.
    const pollResponse = Promise.withResolvers<object>();
    let polls = 0;
    let nowMs = 0;
    const send: typeof sdk.send = (command, options) => {
      const isPoll = command.constructor.name.startsWith("ReceiveMessage");
      if (isPoll) polls++;
      return isPoll && polls > 1 ? pollResponse.promise : sdk.send(command, options);
    };
    const transport = await fixture.transport(
      fixture.make({ client: { send }, waitTimeMs: 3_000 }),
      {
        clock: { ...systemClock, elapsed: () => nowMs },
      },
    );
    const stop = new AbortController();
    const options = { prefetch: 10, receiving: stop.signal, lost() {} };
    const subscription = await transport.subscribe(queue, options);
    const [delivery] = await subscription.receive(1, 10_000);
    const pendingReceives = Array.from({ length: 8 }, () => subscription.receive(1, 3_000));
    await eventually(() => polls === 9);

    // The worker stops, and requeues the message while eight polls are pending.
    stop.abort();
    await Promise.all(pendingReceives);
    nowMs = elapsedMs;
    const settlement = { kind: "return", unstarted: true } as const;
    await Promise.all(subscription.settle([{ delivery: delivery!, settlement }]));
    pollResponse.resolve({});
    await subscription.close();

    const changes = fixture.calls.filter(({ name }) => name.startsWith("ChangeMessageVisibility"));
    assert.match(JSON.stringify(changes), new RegExp(`"VisibilityTimeout":${hiddenSeconds}\\b`));
    const [message] = await peer.receive(queue, 1, 30, 15);
    assert.equal(message?.Attributes?.["ApproximateReceiveCount"], "2");
  });
}

// With a limit of three receives, even the first requeue needs a copy.
redrivePolicyTest("a throttled copy is given up when the original's visibility timeout expires", {
  maxReceiveCount: 3,
  leaseSeconds: 2,
}, async ({ fixture }) => {
  await fixture.client().bq.publish(URN, {});
  const throttling = { name: "RequestThrottled", $metadata: { httpStatusCode: 400 } };
  let isThrottled = true;
  const send: typeof fixture.sdk.send = (command, options) =>
    isThrottled && command.constructor.name.startsWith("SendMessage")
      ? Promise.reject(Object.assign(new Error("slow down"), throttling))
      : fixture.sdk.send(command, options);
  const transport = await fixture.opened(fixture.make({ client: { send } }));
  const subscription = await fixture.subscribe(transport);
  const [delivery] = await subscription.receive(1, 30_000);

  await settleOne(subscription, delivery!, { kind: "return", unstarted: true });
  // The 100 ms are a margin.
  const leaseLeftMs = delivery!.leaseUntilMs! - Date.now();
  assert.ok(leaseLeftMs <= 100, `the copy was given up ${leaseLeftMs} ms before the lease expired`);

  isThrottled = false;
  await transport.close();
  assert.equal(fixture.inputsOf("SendMessageBatch").length, 1, "only the original may be sent");
  const redelivered = await fixture.peer.receive(fixture.queue, 10, 600, 10);
  assert.equal(redelivered.length, 1);
});
