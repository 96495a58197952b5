/**
 * Waiting and crashes under a RedrivePolicy, and the requests of a worker that looks ahead.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { RateLimitError } from "@bq/core";
import { settleOne } from "@bq/core/testing";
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

function it(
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

/** Makes a transport that may not send the commands which begin with `action`. */
function denied(fixture: Fixture, action: string): SqsTransport {
  const refusal = { name: "AccessDenied", $metadata: { httpStatusCode: 403 } };
  const send: typeof fixture.sdk.send = (command, options) =>
    command.constructor.name.startsWith(action)
      ? Promise.reject(Object.assign(new Error("no"), refusal))
      : fixture.sdk.send(command, options);
  return fixture.make({ client: { send } });
}

/** Makes a message of a Lambda event, at its third receive. */
function lateRecord(queue: string, more: Partial<SqsRecord> = {}): SqsRecord {
  return {
    messageId: "late",
    receiptHandle: "receipt",
    body: envelope({}),
    attributes: { ApproximateReceiveCount: "3", MessageGroupId: "one" },
    eventSourceARN: `arn:aws:sqs:us-east-1:000000000000:${queue}`,
    ...more,
  };
}

/** Calls a paused function twice with one message. Returns its warnings, each with its code. */
async function lambdaWarnings(
  fixture: Fixture,
  record: SqsRecord,
  transport?: SqsTransport,
): Promise<string[]> {
  const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 9 }, transport);
  bq.handle(URN, () => {}).pause();
  const invoke = sqsLambda(bq);
  for (let call = 0; call < 2; call++) await invoke({ Records: [record] });
  return seen.of("warning").map(({ code, message }) => `${code}: ${message}`);
}

// Contract: S26.
it(
  "messages that only wait outlast more pauses than maxReceiveCount",
  {},
  (queue) => assertOutlastsPauses(queue, 6),
);
it(
  "a message is deferred more often than maxReceiveCount",
  {},
  (queue) => assertOutlastsDeferrals(queue, 6),
);
it("the lease of a message that waits for a limit is extended", {
  maxReceiveCount: 3,
  leaseSeconds: 2,
}, assertKeepsLeases);
it(
  "a message that ends its workers is moved alone",
  { leaseSeconds: 1 },
  assertOnlyCrashingMessageIsMoved,
);
it(
  "a message that ends its workers gets its record, though it is deferred in between",
  { maxReceiveCount: 5, leaseSeconds: 1 },
  assertDeferredCrasherIsDeadLettered,
);

for (const fifo of [false, true]) {
  it(
    `a ${fifo ? "FIFO" : "standard"} queue warns only a worker whose promise it limits`,
    { fifo },
    async ({ fixture }) => {
      const warningsOf = async (options: object): Promise<string[]> => {
        const { bq, seen } = fixture.client({ deadLetter: true, ...options });
        await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
        return seen.of("warning").map(({ code }) => code);
      };
      assert.deepEqual(await warningsOf({}), []);
      assert.deepEqual(await warningsOf({ circuitBreaker: true }), fifo ? ["promiseLimited"] : []);
      assert.deepEqual(await warningsOf({ concurrency: { max: 2, perKey: 1 } }), [
        "promiseLimited",
      ]);
    },
  );
}

it(
  "a FIFO message that is requeued with one receive left is warned of",
  { fifo: true },
  async ({ fixture }) => {
    await fixture.client().bq.publish(SAMPLE_URN, {});
    const warnings: string[] = [];
    const transport = await fixture.transport(fixture.make(), {
      emit: (event) => void (event.type === "warning" && warnings.push(event.message)),
    });
    const subscription = await fixture.subscribe(transport);
    const counts: number[] = [];
    for (let receives = 1; receives <= 3; receives++) {
      const [delivery] = await subscription.receive(1, 30_000);
      await settleOne(subscription, delivery!, { kind: "return", unstarted: true });
      counts.push(warnings.length);
    }
    await subscription.close();
    assert.deepEqual(counts, [0, 0, 1]);
    assert.match(warnings[0]!, /is being requeued with only one receive left/);
  },
);

it(
  "a copy that SQS refuses is reported, and its message is returned",
  { maxReceiveCount: 2 },
  async ({ fixture }) => {
    await fixture.peer.send(fixture.queue, envelope({}));
    const { bq, seen } = fixture.client({ maxAttempts: 1 }, denied(fixture, "SendMessage"));
    bq.handleBatch(URN, () => {}, { maxSize: 2, maxWaitMs: 600_000 });
    void bq.run();
    await eventually(() => bq.health().queues[0]?.inFlight === 1);
    bq.pause();
    await seen.waitFor("returned");
    assert.ok(seen.of("warning").some(({ code }) => code === "returnRefused"));
  },
);

it(
  "a worker whose messages may wait warns when it may not read the RedrivePolicy",
  {},
  async ({ fixture }) => {
    for (const circuitBreaker of [false, true]) {
      const transport = denied(fixture, "GetQueueAttributes");
      const { bq, seen } = fixture.client({ deadLetter: true, circuitBreaker }, transport);
      await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
      const warnings = seen.of("warning").filter(({ code }) => code === "promiseLimited");
      assert.deepEqual(
        warnings.map(({ message }) => /Allow sqs:GetQueueAttributes/.test(message)),
        circuitBreaker ? [true] : [],
      );
    }
  },
);

it("the copy of a message with ten attributes is warned of, once", {}, async ({ fixture }) => {
  for (const count of [9, 10]) {
    const messageAttributes = Object.fromEntries(
      Array.from({ length: count }, (_, n) => [`h${n}`, { dataType: "String", stringValue: "x" }]),
    );
    const warnings = await lambdaWarnings(
      fixture,
      lateRecord(fixture.queue, { messageAttributes }),
    );
    assert.deepEqual(
      warnings.map((text) => /^promiseLimited: .*has the maximum of 10 attributes/.test(text)),
      count === 10 ? [true] : [],
    );
  }
});

it(
  "sqsLambda() warns once that waiting uses the receives of a FIFO queue",
  { fifo: true },
  async ({ fixture }) => {
    const warnings = await lambdaWarnings(fixture, lateRecord(fixture.queue));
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
  it(`sqsLambda() warns once that it makes no copy without ${action}`, {}, async ({ fixture }) => {
    const record = lateRecord(fixture.queue);
    const warnings = await lambdaWarnings(fixture, record, denied(fixture, action));
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, expected);
  });
}

for (const concurrency of [1, 10]) {
  it(
    `${concurrency} handlers look ahead by one receive, for at most two requests a message`,
    {},
    async ({ fixture }) => {
      const { bq, seen } = fixture.client({ concurrency });
      await bq.publishMany(
        Array.from({ length: 200 }, (_, n) => ({ message: SAMPLE_URN, data: { n } })),
      );
      let most = 0;
      bq.handle(SAMPLE_URN, () => void (most = Math.max(most, bq.health().queues[0]!.inFlight)));
      void bq.run();
      await seen.waitFor(() => seen.of("handled").length === 200, { timeoutMs: 90_000 });
      const requests = ["ReceiveMessage", "DeleteMessageBatch"].flatMap((name) =>
        fixture.inputsOf(name)
      ).length;
      assert.ok(most <= concurrency + 10, `${most} in the worker`);
      // Without look-ahead, each round of the handlers needs a receive and a delete. The last polls find nothing.
      assert.ok(requests <= 2 * 200 / concurrency + 4, `${requests} requests`);
      assert.deepEqual(fixture.inputsOf("ChangeMessageVisibilityBatch"), []);
    },
  );
}

it(
  "sqsLambda() copies what has only waited near the limit, and reports what has failed",
  {},
  async ({ fixture }) => {
    const { bq } = fixture.client({ maxAttempts: 9, concurrency: 1 });
    bq.handle(URN, ({ n }) => {
      throw n === 0 ? new Error("no") : new RateLimitError(600_000);
    });
    const Records = [3, 3, 3, 1].map((count, n): SqsRecord => ({
      messageId: `${n}`,
      receiptHandle: `receipt-${n}`,
      body: envelope({ data: `{"n":${n}}` }),
      attributes: { ApproximateReceiveCount: `${count}` },
      eventSourceARN: `arn:aws:sqs:us-east-1:000000000000:${fixture.queue}`,
    }));
    const { batchItemFailures } = await sqsLambda(bq)({ Records });
    assert.deepEqual(batchItemFailures.map(({ itemIdentifier }) => itemIdentifier), ["0", "3"]);
    assert.equal((await bq.size(fixture.queue)).delayed, 2);
  },
);

for (const [when, passedMs, seconds] of [["in time", 1_000, 2], ["late", 4_000, 1]] as const) {
  const name =
    `a worker that stops hides a message from its open polls, which would use up its receives: ${when}`;
  it(name, { fifo: true }, async ({ fixture }) => {
    const { peer, queue, sdk } = fixture;
    await fixture.client().bq.publish(SAMPLE_URN, {});
    // All polls but the first stay open until the test answers them.
    const answer = Promise.withResolvers<object>();
    let [polls, nowMs] = [0, 0];
    const send: typeof sdk.send = (command, options) =>
      command.constructor.name.startsWith("ReceiveMessage") && ++polls > 1
        ? answer.promise
        : sdk.send(command, options);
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
    const open = Array.from({ length: 8 }, () => subscription.receive(1, 3_000));
    await eventually(() => polls === 9);
    stop.abort();
    await Promise.all(open);
    nowMs = passedMs;
    const settlement = { kind: "return", unstarted: true } as const;
    await Promise.all(subscription.settle([{ delivery: delivery!, settlement }]));
    answer.resolve({});
    await subscription.close();
    const changes = fixture.calls.filter(({ name }) => name.startsWith("ChangeMessageVisibility"));
    assert.match(JSON.stringify(changes), new RegExp(`"VisibilityTimeout":${seconds}\\b`));
    const [message] = await peer.receive(queue, 1, 30, 15);
    assert.equal(message?.Attributes?.["ApproximateReceiveCount"], "2");
  });
}

// With a limit of three receives, even the first requeue needs a copy.
it("a throttled copy is given up when the original's visibility timeout expires", {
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
  assert.ok(Date.now() >= delivery!.leaseUntilMs! - 100, "the copy was given up within the lease");

  isThrottled = false;
  await transport.close();
  assert.equal(fixture.inputsOf("SendMessageBatch").length, 1, "only the original may be sent");
  const redelivered = await fixture.peer.receive(fixture.queue, 10, 600, 10);
  assert.equal(redelivered.length, 1);
});
