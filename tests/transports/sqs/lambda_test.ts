/**
 * `sqsLambda`, on events in the shape that AWS documents. Dead letters and delays go to ElasticMQ.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { DeferError, NonRetriableError, RateLimitError, RetryAfterError } from "@bq/core";
import { type SqsBatchResponse, sqsLambda } from "@bq/sqs";
import type { SQSHandler, SQSRecord } from "aws-lambda";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { advanceUntilSettled, envelope, URN, withClient } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { awsError, withFaultProxy } from "./fault_proxy.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

interface Parts {
  readonly queue?: string;
  readonly count?: number;
  readonly group?: string;
  readonly attributes?: Record<string, string>;
}

/** A record whose `messageId` is its `data.n`. */
function record(
  n: number,
  { queue = "orders", count = 1, group, attributes = {} }: Parts = {},
): SQSRecord {
  return {
    messageId: `${n}`,
    receiptHandle: `receipt-${n}`,
    body: envelope({ data: `{"n":${n}}` }),
    attributes: {
      ApproximateReceiveCount: `${count}`,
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

const failures = ({ batchItemFailures }: SqsBatchResponse): string =>
  batchItemFailures.map(({ itemIdentifier }) => itemIdentifier).join("");

test("sqsLambda() reports the failed records, and gives handlers attempt, queue, key and headers", () =>
  withClient({}, async ({ bq }) => {
    const seen: unknown[] = [];
    bq.handle(URN, ({ n }, { attempt, queue, key, headers, replay }) => {
      seen.push([n, attempt, queue, key, { ...headers }, replay]);
      if (n === 1) throw new Error("no");
    });
    const handler = sqsLambda(bq) satisfies SQSHandler;
    const attributes = { "bq-job": URN, "bq-schema-version": "1", "bq-replay-bypass": "1" };
    const Records = [record(1, { group: "t" }), record(2, { count: 2, group: "t", attributes })];
    assert.deepEqual(await handler({ Records }), { batchItemFailures: [{ itemIdentifier: "1" }] });
    assert.deepEqual(seen, [
      [1, 1, "orders", "t", {}, false],
      [2, 2, "orders", "t", { "bq-replay-bypass": "1" }, true],
    ]);
    assert.deepEqual(await handler({ Records: [] }), { batchItemFailures: [] });
  }));

test("without dead letters, poison, another version and a last attempt are left to the RedrivePolicy", () =>
  withClient({}, async ({ bq }) => {
    const ran: unknown[] = [];
    bq.handle(URN, ({ n }) => (ran.push(n), Promise.reject(new Error("no"))));
    const Records = [
      { ...record(1), body: "not JSON" },
      record(2, { attributes: { "bq-schema-version": "2" } }),
      record(3, { count: 3 }),
    ];
    assert.deepEqual([failures(await sqsLambda(bq)({ Records })), ran], ["123", [3]]);
  }));

for (const deadLetter of [true, false]) {
  test(`sqsLambda() awaits onFinalFailure at the last attempt, with deadLetter ${deadLetter}`, () =>
    withClient({ maxAttempts: 3, deadLetter }, async ({ bq, seen }) => {
      const heard: unknown[] = [];
      bq.handle(URN, () => Promise.reject(new Error("no")), {
        async onFinalFailure(error, { data, attempt }) {
          await new Promise((resolve) => setTimeout(resolve));
          const written = seen.of("deadLettered").length;
          heard.push({ data, attempt, why: (error as Error).message, written });
        },
      });
      const left = failures(await sqsLambda(bq)({ Records: [record(1), record(2, { count: 3 })] }));
      assert.deepEqual({ left, heard }, {
        left: deadLetter ? "1" : "12",
        heard: [{ data: { n: 2 }, attempt: 3, why: "no", written: 0 }],
      });
    }));
}

test("on a FIFO queue a group stops at its first failure, also in a batch, and other groups go on", async () => {
  const Records = [..."aabaab"].map((group, n) => record(n, { queue: "orders.fifo", group }));
  await withClient({ concurrency: 10 }, async ({ bq }) => {
    const ran: unknown[] = [];
    bq.handle(URN, ({ n }) => (ran.push(n), n === 1 && Promise.reject(new Error("no"))));
    assert.deepEqual([failures(await sqsLambda(bq)({ Records })), ran.sort()], ["134", [
      0,
      1,
      2,
      5,
    ]]);
  });
  await withClient({}, async ({ bq }) => {
    bq.handleBatch(URN, (items) => items.find(({ data }) => data.n === 1)?.fail(new Error("no")));
    assert.equal(failures(await sqsLambda(bq)({ Records })), "134");
  });
});

/** The messages of one FIFO group at the same receive. */
const groupAt = (count: number, ...ns: number[]): SQSRecord[] =>
  ns.map((n) => record(n, { queue: "orders.fifo", group: "a", count }));

for (const [failing, runsOfEach, deadLettered] of [[1, 2, 0], [2, 3, 0], [9, 3, 10]] as const) {
  test(`ten FIFO messages that each fail ${failing} times run ${runsOfEach} times within ten receives`, () =>
    withClient({ maxAttempts: 3, deadLetter: true }, async ({ bq, seen }) => {
      const runs: number[] = [];
      bq.handle(URN, ({ n }) => {
        runs.push(n as number);
        if (runs.filter((other) => other === n).length <= failing) throw new Error("no");
      });
      const all = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9];
      let left = all;
      for (let count = 1; count <= 10; count++) {
        left = [...failures(await sqsLambda(bq)({ Records: groupAt(count, ...left) }))].map(Number);
      }
      assert.deepEqual({ left, runs, deadLettered: seen.of("deadLettered").length }, {
        left: [],
        runs: all.flatMap((n) => Array(runsOfEach).fill(n)),
        deadLettered,
      });
    }));
}

test("a FIFO message that has waited is retried in the invocation after its delay, if that fits", () =>
  withClient({}, async ({ bq, clock }) => {
    const runs: string[] = [];
    bq.handle(URN, ({ n }, { attempt }) => {
      runs.push(`${n}/${attempt}`);
      if (n === 2 && attempt === 1) throw new RetryAfterError(5_000);
      if (n === 3) throw new RetryAfterError(60_000);
    });
    const answer = sqsLambda(bq)({ Records: groupAt(3, 1, 2, 3, 4) }, {
      getRemainingTimeInMillis: () => 30_000,
    });
    await clock.advance(4_999);
    assert.deepEqual(runs, ["1/3", "2/1"]);
    assert.equal(failures(await advanceUntilSettled(answer, clock)), "34");
    assert.deepEqual(runs, ["1/3", "2/1", "2/2", "3/1"]);
  }));

test("a deferred FIFO message is reported, and not retried in the invocation", () =>
  withClient({}, async ({ bq }) => {
    const runs: unknown[] = [];
    bq.handle(URN, ({ n }) => (runs.push(n), n === 2 && Promise.reject(new DeferError(1_000))));
    assert.equal(failures(await sqsLambda(bq)({ Records: groupAt(3, 1, 2, 3) })), "23");
    assert.deepEqual(runs, [1, 2]);
  }));

test("unfinished work is reported before the function's time ends, and the next invocation works", () =>
  withClient({}, async ({ bq, clock }) => {
    const signals: AbortSignal[] = [];
    bq.handle(URN, ({ n }, { signal }) => (signals.push(signal), n === 2 && new Promise(() => {})));
    const handler = sqsLambda(bq);
    let answer = "";
    const context = { getRemainingTimeInMillis: () => 3_000 };
    void handler({ Records: [1, 2, 3].map((n) => record(n)) }, context)
      .then((response) => answer = failures(response));
    await clock.advance(2_000);
    assert.equal(answer, "");
    await clock.advance(500);
    assert.deepEqual([answer, signals.map(({ aborted }) => aborted)], ["23", [false, true]]);
    assert.equal(failures(await handler({ Records: [record(3)] }, context)), "");
  }));

test("handlers that compute, and so let no timer fire, stop before the function's time ends", async () => {
  for (const concurrency of [1, { max: 10, perKey: 1, key: () => "one tenant" }]) {
    await withClient({ concurrency, deadLetter: true }, async ({ bq, clock }) => {
      let spentMs = 0;
      Object.assign(clock, { elapsed: () => spentMs });
      bq.handle(URN, ({ n }) => {
        spentMs += 600;
        if (n === 4) throw new NonRetriableError("no");
      });
      const Records = [1, 2, 3, 4, 5, 6, 7].map((n) => record(n));
      const answer = await sqsLambda(bq)({ Records }, { getRemainingTimeInMillis: () => 3_000 });
      assert.deepEqual([failures(answer), spentMs], ["567", 2_400]);
    });
  }
});

test("a paused function reports its records without running them, and limits hold across invocations", () =>
  withClient({ rateLimit: { max: 2, perMs: 60_000 } }, async ({ bq, clock }) => {
    bq.handle(URN, ({ n }) => n === 1 && Promise.reject(new RateLimitError(5_000)));
    const handler = sqsLambda(bq);
    assert.equal(failures(await handler({ Records: [record(1), record(2)] })), "12");
    await clock.advance(5_000);
    assert.equal(
      failures(await advanceUntilSettled(handler({ Records: [record(2), record(3)] }), clock)),
      "3",
    );
  }));

test("an event of another source is refused, so that Lambda deletes nothing", () =>
  withClient({}, async ({ bq }) => {
    const handler = sqsLambda(bq);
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

test("messages that come together beyond their attempts are warned of once, before they run", () =>
  withClient({ deadLetter: true }, async ({ bq, seen }) => {
    const warned: number[] = [];
    bq.handle(URN, () => void warned.push(seen.of("warning").length));
    const handler = sqsLambda(bq);
    for (const counts of [[3, 3], [4, 1], [4, 4], [5, 5]]) {
      await handler({ Records: counts.map((count, n) => record(n, { count })) });
    }
    assert.deepEqual(warned, [0, 0, 0, 0, 1, 1, 1, 1]);
    assert.equal(seen.of("warning")[0]!.code, "promiseLimited");
  }));

test("a delay that the transport cannot make is said once", () =>
  withClient({ retry: { baseMs: 1_000 } }, async ({ bq, seen }) => {
    bq.handle(URN, () => Promise.reject(new Error("no")));
    const handler = sqsLambda(bq);
    for (const n of [1, 2]) assert.equal(failures(await handler({ Records: [record(n)] })), `${n}`);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["delayCut"]);
  }));

test(
  "on SQS a retry comes after its own delay, and the last attempt leaves a record",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { peer, queue } = fixture;
      const { bq } = fixture.client({ maxAttempts: 2, deadLetter: true });
      bq.handle(URN, () => Promise.reject(new RetryAfterError(1_000)));
      const handler = sqsLambda(bq);
      /** Polls as Lambda does, with a visibility timeout that outlasts the test. */
      const invoke = async (): Promise<string> => {
        const message = await eventually(async () => (await peer.receive(queue, 1, 3_600))[0]);
        const count = Number(message!.Attributes!["ApproximateReceiveCount"]);
        const one = {
          ...record(1, { queue, count }),
          body: message!.Body,
          receiptHandle: message!.ReceiptHandle,
        };
        return failures(await handler({ Records: [one] }));
      };
      await bq.publish(URN, {});
      assert.deepEqual([await invoke(), await invoke()], ["1", ""]);
      const { attempts, dead_letter } = JSON.parse((await fixture.take(fixture.dead)).Body);
      assert.deepEqual([attempts, dead_letter.reason], [2, "failed"]);
    }),
  { ignore },
);

test(
  "a record keeps binary and number attributes",
  () =>
    withFixture(broker().url, async (fixture) => {
      const { bq } = fixture.client({ maxAttempts: 1, deadLetter: true });
      bq.handle(URN, () => Promise.reject(new Error("no")));
      const messageAttributes = {
        count: { dataType: "Number", stringValue: "12" },
        seal: { dataType: "Binary.gzip", binaryValue: "AP+A", stringValue: null as never },
      };
      const Records = [{ ...record(1, { queue: fixture.queue }), messageAttributes }];
      assert.equal(failures(await sqsLambda(bq)({ Records })), "");
      const { count, seal } = (await fixture.take(fixture.dead)).MessageAttributes!;
      assert.deepEqual([count!.DataType, count!.StringValue], ["Number", "12"]);
      assert.deepEqual([seal!.DataType, seal!.BinaryValue], ["Binary.gzip", "AP+A"]);
    }),
  { ignore },
);

test(
  "delays and records go to the account of the queue's ARN",
  () =>
    withFaultProxy(broker().url, async (fixture, proxy) => {
      const { endpoint, prefix } = proxy.options;
      const { queue, dead } = fixture;
      const urls = (action: string) =>
        proxy.of(action).map(({ input }) => (input as { QueueUrl?: string }).QueueUrl);
      // The server has one account, so the proxy answers for the other one.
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
        await sqsLambda(bq)({ Records: [record(1, { queue }), record(2, { queue, count: 2 })] });
      }
      const other = `${endpoint}/123456789012`;
      assert.deepEqual(urls("ChangeMessageVisibilityBatch"), Array(2).fill(`${other}/${queue}`));
      assert.deepEqual(urls("SendMessageBatch"), [`${other}/${dead}`, `${prefix}/${dead}`]);
    }),
  { ignore },
);

test(
  "a copy has the trace header of its original or a new one, and a handler's publish keeps that of the SDK",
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
      const header = "Root=1-67891233-abcdef012345678912345678;Sampled=0;Lineage=a87bd80c:3";
      const Records = [1, 2].map((n) =>
        record(n, { queue: fixture.queue, count: 3 })
      );
      Records[0]!.attributes.AWSTraceHeader = header;
      assert.equal(failures(await sqsLambda(bq)({ Records })), "");
      type Sent = { MessageSystemAttributes?: { AWSTraceHeader: { StringValue: string } } };
      const [published, ...copies] = proxy.of("SendMessageBatch").flatMap(({ input }) =>
        input.Entries
      )
        .map((entry) => (entry as Sent).MessageSystemAttributes?.AWSTraceHeader.StringValue);
      assert.equal(published, undefined);
      assert.equal(copies[0], header);
      assert.match(copies[1]!, /^Root=1-[0-9a-f]{8}-[0-9a-f]{24}$/);
    }),
  { ignore },
);

test(
  "a function that may look up no URL delays its retries and writes its records",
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
      const Records = [record(1, { queue }), record(2, { queue, count: 2 })];
      const failed = failures(await sqsLambda(bq)({ Records }));
      const urlOf = (action: string): unknown => Object(proxy.of(action)[0]?.input).QueueUrl;
      assert.deepEqual(
        { failed, delay: urlOf("ChangeMessageVisibilityBatch"), record: urlOf("SendMessageBatch") },
        {
          failed: "1",
          delay: `${endpoint}/123456789012/${queue}`,
          record: `${endpoint}/123456789012/${dead}`,
        },
      );
    }),
  { ignore },
);
