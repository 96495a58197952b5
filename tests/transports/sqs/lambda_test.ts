/**
 * Tests `sqsLambda()` (`transports/sqs/lambda/`) on events in the shape that AWS documents. The
 * last tests send their dead letters and delays to ElasticMQ.
 *
 * A _record_ is one message of an event. Lambda deletes every record unless the function _reports_
 * it in `batchItemFailures`. A _follower_ is a FIFO record that is not the first of its group in
 * the event. `maxAttempts` is 3 unless a test sets it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { DeferError, memory, NonRetriableError, RateLimitError, RetryAfterError } from "@bq/core";
import { sqs, type SqsBatchResponse, sqsLambda } from "@bq/sqs";
import type { SQSHandler, SQSRecord } from "aws-lambda";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { advanceUntilSettled, envelope, URN, withClient } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { awsError, withFaultProxy } from "./fault_proxy.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

/** For a trigger with `ReportBatchItemFailures`. `default_trigger_test.ts` tests the default. */
const REPORTING = { reportBatchItemFailures: true } as const;

interface RecordOptions {
  readonly queue?: string;
  readonly receiveCount?: number;
  readonly group?: string;
  readonly attributes?: Record<string, string>;
}

/** A record whose `messageId` is its `data.n`. */
function record(
  n: number,
  { queue = "orders", receiveCount = 1, group, attributes = {} }: RecordOptions = {},
): SQSRecord {
  return {
    messageId: `${n}`,
    receiptHandle: `receipt-${n}`,
    body: envelope({ data: `{"n":${n}}` }),
    attributes: {
      ApproximateReceiveCount: `${receiveCount}`,
      SentTimestamp: "1760000000123",
      SenderId: "AIDAEXAMPLE",
      ApproximateFirstReceiveTimestamp: "1760000000125",
      ...(group && { MessageGroupId: group }),
    },
    messageAttributes: Object.fromEntries(
      Object.entries(attributes).map(([name, stringValue]) => [
        name,
        { stringValue, stringListValues: [], binaryListValues: [], dataType: "String" },
      ]),
    ),
    md5OfBody: "",
    eventSource: "aws:sqs",
    eventSourceARN: `arn:aws:sqs:eu-central-1:123456789012:${queue}`,
    awsRegion: "eu-central-1",
  };
}

/** A plain `memory()` never takes the dead letter of a pushed message. */
const likeSqs = (): ReturnType<typeof memory> => memory({ like: sqs("sqs://eu-central-1") });

const reportedIds = ({ batchItemFailures }: SqsBatchResponse): string[] =>
  batchItemFailures.map(({ itemIdentifier }) => itemIdentifier);

test("sqsLambda() reports the failed records, and gives handlers attempt, queue, key and headers", () =>
  withClient({}, async ({ bq }) => {
    const calls: unknown[] = [];
    bq.handle(URN, ({ n }, { attempt, queue, key, headers, replay }) => {
      calls.push({ n, attempt, queue, key, headers: { ...headers }, replay });
      if (n === 1) throw new Error("no");
    });
    const handler = sqsLambda(bq, REPORTING) satisfies SQSHandler;
    const attributes = { "bq-job": URN, "bq-schema-version": "1", "bq-replay-bypass": "1" };
    const Records = [
      record(1, { group: "t" }),
      record(2, { receiveCount: 2, group: "t", attributes }),
    ];
    assert.deepEqual(await handler({ Records }), { batchItemFailures: [{ itemIdentifier: "1" }] });
    assert.deepEqual(calls, [
      { n: 1, attempt: 1, queue: "orders", key: "t", headers: {}, replay: false },
      {
        n: 2,
        attempt: 2,
        queue: "orders",
        key: "t",
        headers: { "bq-replay-bypass": "1" },
        replay: true,
      },
    ]);
    assert.deepEqual(await handler({ Records: [] }), { batchItemFailures: [] });
  }));

test("with deadLetter off, sqsLambda() reports poison, an unsupported version and a failed last attempt", () =>
  withClient({}, async ({ bq }) => {
    const ran: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      ran.push(n);
      return Promise.reject(new Error("no"));
    });
    const Records = [
      { ...record(1), body: "not JSON" },
      record(2, { attributes: { "bq-schema-version": "2" } }),
      record(3, { receiveCount: 3 }),
    ];
    // Reporting the records leaves them to the queue's RedrivePolicy.
    assert.deepEqual(reportedIds(await sqsLambda(bq, REPORTING)({ Records })), ["1", "2", "3"]);
    assert.deepEqual(ran, [3]);
  }));

for (const deadLetter of [true, false]) {
  test(`sqsLambda() awaits onFinalFailure at the last attempt, with deadLetter ${deadLetter}`, () =>
    withClient({ transport: likeSqs(), deadLetter }, async ({ bq, seen }) => {
      const hookCalls: unknown[] = [];
      bq.handle(URN, () => Promise.reject(new Error("no")), {
        async onFinalFailure(error, { data, attempt }) {
          await new Promise((resolve) => setTimeout(resolve));
          const deadLettersSoFar = seen.of("deadLettered").length;
          hookCalls.push({ data, attempt, error: (error as Error).message, deadLettersSoFar });
        },
      });
      const response = await sqsLambda(bq, REPORTING)({
        Records: [record(1), record(2, { receiveCount: 3 })],
      });
      assert.deepEqual(reportedIds(response), deadLetter ? ["1"] : ["1", "2"]);
      assert.deepEqual(hookCalls, [{
        data: { n: 2 },
        attempt: 3,
        error: "no",
        deadLettersSoFar: 0,
      }]);
    }));
}

test("a FIFO group stops at its first failure while other groups continue, with handle() and handleBatch()", async () => {
  // Record 1 fails, which blocks records 3 and 4 of group "a". Records 2 and 5 are in group "b".
  const Records = [..."aabaab"].map((group, n) => record(n, { queue: "orders.fifo", group }));
  await withClient({ concurrency: 10 }, async ({ bq }) => {
    const ran: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      ran.push(n);
      return n === 1 ? Promise.reject(new Error("no")) : undefined;
    });
    assert.deepEqual(reportedIds(await sqsLambda(bq, REPORTING)({ Records })), ["1", "3", "4"]);
    assert.deepEqual(ran.sort(), [0, 1, 2, 5]);
  });
  await withClient({}, async ({ bq }) => {
    bq.handleBatch(URN, (items) => items.find(({ data }) => data.n === 1)?.fail(new Error("no")));
    assert.deepEqual(reportedIds(await sqsLambda(bq, REPORTING)({ Records })), ["1", "3", "4"]);
  });
});

/** Creates records that share one FIFO group and one receive count. */
const fifoGroup = (ids: number[], { receiveCount }: { receiveCount: number }): SQSRecord[] =>
  ids.map((n) => record(n, { queue: "orders.fifo", group: "a", receiveCount }));

const FAILING_GROUPS = [
  { failuresOfEach: 1, runsOfEach: 2, deadLettered: 0 },
  { failuresOfEach: 2, runsOfEach: 3, deadLettered: 0 },
  { failuresOfEach: 9, runsOfEach: 3, deadLettered: 10 },
];

for (const { failuresOfEach, runsOfEach, deadLettered } of FAILING_GROUPS) {
  test(`ten FIFO messages that each fail ${failuresOfEach} times run ${runsOfEach} times within ten receives`, () =>
    withClient({ transport: likeSqs(), deadLetter: true }, async ({ bq, seen }) => {
      const runs: number[] = [];
      bq.handle(URN, ({ n }) => {
        runs.push(n as number);
        if (runs.filter((other) => other === n).length <= failuresOfEach) throw new Error("no");
      });
      const all = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9];
      let remaining = all;
      for (let receiveCount = 1; receiveCount <= 10; receiveCount++) {
        const response = await sqsLambda(bq, REPORTING)({
          Records: fifoGroup(remaining, { receiveCount }),
        });
        remaining = reportedIds(response).map(Number);
      }
      assert.deepEqual({ remaining, runs, deadLettered: seen.of("deadLettered").length }, {
        remaining: [],
        runs: all.flatMap((n) => Array(runsOfEach).fill(n)),
        deadLettered,
      });
    }));
}

test("a failed follower is retried within the invocation if its delay fits in the remaining time", () =>
  withClient({}, async ({ bq, clock }) => {
    const runs: unknown[] = [];
    bq.handle(URN, ({ n }, { attempt }) => {
      runs.push({ n, attempt });
      if (n === 2 && attempt === 1) throw new RetryAfterError(5_000);
      if (n === 3) throw new RetryAfterError(60_000);
    });
    const response = sqsLambda(bq, REPORTING)({
      Records: fifoGroup([1, 2, 3, 4], { receiveCount: 3 }),
    }, {
      getRemainingTimeInMillis: () => 30_000,
    });

    // A follower starts at attempt 1, regardless of its receive count.
    await clock.advance(4_999);
    assert.deepEqual(runs, [{ n: 1, attempt: 3 }, { n: 2, attempt: 1 }]);

    // Record 2 is retried after 5 s. Record 3's delay of 60 s exceeds the function's 30 s.
    assert.deepEqual(reportedIds(await advanceUntilSettled(response, clock)), ["3", "4"]);
    assert.deepEqual(runs, [
      { n: 1, attempt: 3 },
      { n: 2, attempt: 1 },
      { n: 2, attempt: 2 },
      { n: 3, attempt: 1 },
    ]);
  }));

test("a deferred FIFO message is reported, and not retried in the invocation", () =>
  withClient({}, async ({ bq }) => {
    const runs: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      runs.push(n);
      return n === 2 ? Promise.reject(new DeferError(1_000)) : undefined;
    });
    assert.deepEqual(
      reportedIds(
        await sqsLambda(bq, REPORTING)({ Records: fifoGroup([1, 2, 3], { receiveCount: 3 }) }),
      ),
      ["2", "3"],
    );
    assert.deepEqual(runs, [1, 2]);
  }));

test("sqsLambda() reports unfinished records before the function times out, and the next invocation succeeds", () =>
  withClient({}, async ({ bq, clock }) => {
    const signals: AbortSignal[] = [];
    bq.handle(URN, ({ n }, { signal }) => {
      signals.push(signal);
      return n === 2 ? new Promise(() => {}) : undefined;
    });
    const handler = sqsLambda(bq, REPORTING);
    let reported: string[] | undefined;
    const context = { getRemainingTimeInMillis: () => 3_000 };
    void handler({ Records: [1, 2, 3].map((n) => record(n)) }, context)
      .then((response) => reported = reportedIds(response));

    // The function reserves 20% of its 3 s, so it aborts the hanging handler of record 2 at 2.4 s.
    await clock.advance(2_000);
    assert.equal(reported, undefined);
    await clock.advance(500);
    assert.deepEqual(reported, ["2", "3"]);
    assert.deepEqual(signals.map(({ aborted }) => aborted), [false, true]);

    assert.deepEqual(reportedIds(await handler({ Records: [record(3)] }, context)), []);
  }));

test("sqsLambda() stops before the timeout even if CPU-bound handlers let no timer fire", async () => {
  for (const concurrency of [1, { max: 10, perKey: 1, key: () => "one tenant" }]) {
    await withClient(
      { transport: likeSqs(), concurrency, deadLetter: true },
      async ({ bq, clock }) => {
        let spentMs = 0;
        Object.assign(clock, { elapsed: () => spentMs });
        bq.handle(URN, ({ n }) => {
          spentMs += 600;
          if (n === 4) throw new NonRetriableError("no");
        });
        const Records = [1, 2, 3, 4, 5, 6, 7].map((n) => record(n));
        const response = await sqsLambda(bq, REPORTING)({ Records }, {
          getRemainingTimeInMillis: () => 3_000,
        });
        // The function reserves 20% of its 3 s, which leaves time for four handlers of 600 ms.
        const actual = { reported: reportedIds(response), spentMs };
        assert.deepEqual(
          actual,
          { reported: ["5", "6", "7"], spentMs: 2_400 },
          `concurrency ${JSON.stringify(concurrency)} gave ${JSON.stringify(actual)}`,
        );
      },
    );
  }
});

test("after a RateLimitError, records are reported without running, and rateLimit applies across invocations", () =>
  withClient({ rateLimit: { max: 2, perMs: 60_000 } }, async ({ bq, clock }) => {
    const ran: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      ran.push(n);
      return n === 1 ? Promise.reject(new RateLimitError(5_000)) : undefined;
    });
    const handler = sqsLambda(bq, REPORTING);
    assert.deepEqual(reportedIds(await handler({ Records: [record(1), record(2)] })), ["1", "2"]);
    assert.deepEqual(ran, [1]);

    // The pause is over. Record 1 has used one of this minute's two runs, and record 2 uses the
    // other.
    await clock.advance(5_000);
    assert.deepEqual(
      reportedIds(await advanceUntilSettled(handler({ Records: [record(2), record(3)] }), clock)),
      ["3"],
    );
    assert.deepEqual(ran, [1, 2]);
  }));

test("sqsLambda() rejects a non-SQS event so that Lambda deletes nothing, and throws for invalid arguments", () =>
  withClient({}, async ({ bq }) => {
    const handler = sqsLambda(bq, REPORTING);
    await assert.rejects(
      handler({} as never),
      /not an SQS event \('Records' is missing or is not an array\)/,
    );
    await assert.rejects(
      handler({ Records: [{ Sns: {} }] } as never),
      /Records\[0\] has no 'messageId'/,
    );
    assert.throws(() => sqsLambda(bq, { concurrency: 0 }), /'concurrency' to 0/);
    assert.throws(() => sqsLambda({} as never), /it must be a BabelQueue/);
  }));

test("sqsLambda() warns once, before any handler runs, if several records of an event exceed maxAttempts", () =>
  withClient({ transport: likeSqs(), deadLetter: true }, async ({ bq, seen }) => {
    const warningsAtEachRun: number[] = [];
    bq.handle(URN, () => void warningsAtEachRun.push(seen.of("warning").length));
    const handler = sqsLambda(bq, REPORTING);
    for (const counts of [[3, 3], [4, 1], [4, 4], [5, 5]]) {
      await handler({ Records: counts.map((receiveCount, n) => record(n, { receiveCount })) });
    }
    // Each event runs two handlers. The third event is the first with two counts above 3.
    assert.deepEqual(warningsAtEachRun, [0, 0, 0, 0, 1, 1, 1, 1]);
    assert.equal(seen.of("warning")[0]!.code, "promiseLimited");
  }));

test("sqsLambda() warns once if its transport cannot delay retries", () =>
  withClient({ retry: { baseMs: 1_000 } }, async ({ bq, seen }) => {
    bq.handle(URN, () => Promise.reject(new Error("no")));
    const handler = sqsLambda(bq, REPORTING);
    for (const n of [1, 2]) {
      assert.deepEqual(reportedIds(await handler({ Records: [record(n)] })), [`${n}`]);
    }
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["delayCut"]);
  }));

test(
  "on SQS, a failed record is redelivered after its retry delay, and dead-lettered on its last attempt",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { peer, queue } = fixture;
      const { bq } = fixture.client({ maxAttempts: 2, deadLetter: true });
      bq.handle(URN, () => Promise.reject(new RetryAfterError(1_000)));
      const handler = sqsLambda(bq, REPORTING);
      /** Polls as Lambda does, with a visibility timeout that outlasts the test. */
      const invoke = async (): Promise<string[]> => {
        const message = await eventually(async () => (await peer.receive(queue, 1, 3_600))[0]);
        const receiveCount = Number(message!.Attributes!["ApproximateReceiveCount"]);
        const received = {
          ...record(1, { queue, receiveCount }),
          body: message!.Body,
          receiptHandle: message!.ReceiptHandle,
        };
        return reportedIds(await handler({ Records: [received] }));
      };
      await bq.publish(URN, {});
      assert.deepEqual(await invoke(), ["1"]);
      // The retry delay becomes the message's visibility timeout, in seconds.
      const changes = fixture.inputsOf("ChangeMessageVisibilityBatch")
        .flatMap(({ Entries }) => Entries as { VisibilityTimeout: number }[]);
      assert.deepEqual(changes.map((entry) => entry.VisibilityTimeout), [1]);

      assert.deepEqual(await invoke(), []);
      const { attempts, dead_letter } = JSON.parse((await fixture.take(fixture.dead)).Body);
      assert.equal(attempts, 2);
      assert.equal(dead_letter.reason, "failed");
    }),
  { ignore },
);

test(
  "a dead letter keeps the record's binary and number attributes",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client({ maxAttempts: 1, deadLetter: true });
      bq.handle(URN, () => Promise.reject(new Error("no")));
      const messageAttributes = {
        count: { dataType: "Number", stringValue: "12" },
        seal: { dataType: "Binary.gzip", binaryValue: "AP+A", stringValue: null as never },
      };
      const Records = [{ ...record(1, { queue: fixture.queue }), messageAttributes }];
      assert.deepEqual(reportedIds(await sqsLambda(bq, REPORTING)({ Records })), []);
      const { count, seal } = (await fixture.take(fixture.dead)).MessageAttributes!;
      assert.equal(count!.DataType, "Number");
      assert.equal(count!.StringValue, "12");
      assert.equal(seal!.DataType, "Binary.gzip");
      assert.equal(seal!.BinaryValue, "AP+A");
    }),
  { ignore },
);

test(
  "retry delays go to the account in the queue's ARN, and so do dead letters unless prefix is set",
  () =>
    withFaultProxy(broker().url, async (fixture, proxy) => {
      const { endpoint, prefix } = proxy.options;
      const { queue, dead } = fixture;
      const urls = (action: string) =>
        proxy.of(action).map(({ input }) => (input as { QueueUrl?: string }).QueueUrl);
      // The server has one account, so the proxy responds for the other one.
      proxy.fault = ({ action, input }) => {
        const { QueueName, QueueOwnerAWSAccountId: owner } = input as never;
        if (action === "GetQueueUrl") {
          return Response.json({ QueueUrl: `${endpoint}/${owner}/${QueueName}` });
        }
        if (action !== "ChangeMessageVisibilityBatch") return undefined;
        return Response.json({ Successful: input.Entries.map(({ Id }) => ({ Id })), Failed: [] });
      };
      for (const options of [{ endpoint }, { endpoint, prefix }]) {
        const { bq } = fixture.client(
          { maxAttempts: 2, deadLetter: true },
          fixture.makeWithOwnClient(options),
        );
        bq.handle(URN, () => Promise.reject(new RetryAfterError(1_000)));
        await sqsLambda(bq, REPORTING)({
          Records: [record(1, { queue }), record(2, { queue, receiveCount: 2 })],
        });
      }
      const arnPrefix = `${endpoint}/123456789012`;
      assert.deepEqual(
        urls("ChangeMessageVisibilityBatch"),
        Array(2).fill(`${arnPrefix}/${queue}`),
      );
      assert.deepEqual(urls("SendMessageBatch"), [`${arnPrefix}/${dead}`, `${prefix}/${dead}`]);
    }),
  { ignore },
);

test(
  "a deferred record's copy has the original's trace header or a new one, but ctx.publish() sets none",
  () =>
    withFaultProxy(broker().url, async (fixture, proxy) => {
      const { bq } = fixture.client({ maxAttempts: 9 }, fixture.makeWithOwnClient(proxy.options));
      proxy.next("GetQueueAttributes", () =>
        Response.json({ Attributes: { RedrivePolicy: '{"maxReceiveCount":4}' } }));
      bq.handle(URN, async ({ n }, ctx) => {
        if (n === 1) {
          await ctx.publish(URN, {});
        }
        throw new DeferError(1_000);
      });
      // On the third of four receives, a deferred record is replaced with a copy to reset its
      // count.
      const header = "Root=1-67891233-abcdef012345678912345678;Sampled=0;Lineage=a87bd80c:3";
      const Records = [1, 2].map((n) =>
        record(n, { queue: fixture.queue, receiveCount: 3 })
      );
      Records[0]!.attributes.AWSTraceHeader = header;
      assert.deepEqual(reportedIds(await sqsLambda(bq, REPORTING)({ Records })), []);
      type Sent = { MessageSystemAttributes?: { AWSTraceHeader: { StringValue: string } } };
      const [published, ...copies] = proxy.of("SendMessageBatch").flatMap(({ input }) =>
        input.Entries
      )
        .map((entry) => (entry as Sent).MessageSystemAttributes?.AWSTraceHeader.StringValue);
      // Without this attribute, SQS uses the trace header that the SDK puts on the request.
      assert.equal(published, undefined);
      assert.equal(copies[0], header);
      assert.match(copies[1]!, /^Root=1-[0-9a-f]{8}-[0-9a-f]{24}$/);
    }),
  { ignore },
);

test(
  "without permission for GetQueueUrl, sqsLambda() still delays retries and sends dead letters",
  () =>
    withFaultProxy(broker().url, async (fixture, proxy) => {
      const { endpoint } = proxy.options;
      const { queue, dead } = fixture;
      proxy.fault = (request) => {
        if (request.action === "GetQueueUrl") return awsError(400, "QueueDoesNotExist")(request);
        // The server has one account.
        if (request.action === "SendMessageBatch") {
          return request.forward({ QueueUrl: `${proxy.options.prefix}/${dead}` });
        }
        if (request.action !== "ChangeMessageVisibilityBatch") return undefined;
        return Response.json({ Successful: request.input.Entries.map(({ Id }) => ({ Id })) });
      };
      const { bq } = fixture.client(
        { maxAttempts: 2, deadLetter: true },
        fixture.makeWithOwnClient({ endpoint }),
      );
      bq.handle(URN, () => Promise.reject(new RetryAfterError(1_000)));
      const Records = [record(1, { queue }), record(2, { queue, receiveCount: 2 })];
      const reported = reportedIds(await sqsLambda(bq, REPORTING)({ Records }));
      const urlOf = (action: string): unknown => Object(proxy.of(action)[0]?.input).QueueUrl;
      assert.deepEqual(
        {
          reported,
          delayUrl: urlOf("ChangeMessageVisibilityBatch"),
          deadLetterUrl: urlOf("SendMessageBatch"),
        },
        {
          reported: ["1"],
          delayUrl: `${endpoint}/123456789012/${queue}`,
          deadLetterUrl: `${endpoint}/123456789012/${dead}`,
        },
      );
    }),
  { ignore },
);
