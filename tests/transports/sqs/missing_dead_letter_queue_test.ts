/**
 * Tests where a dead letter goes if its queue does not exist
 * (`transports/sqs/publishing/dead_letters.ts`). The server is moto, because it stores a queue's
 * retention and KMS key. The _target_ is the queue that a RedrivePolicy names.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, NonRetriableError } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { receiveMessages } from "@bq/core/webhook";
import { sqsLambda } from "@bq/sqs";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import type { RecordedClient } from "../../fixtures/queue_fixture.ts";
import { assertFaults, faultsOf } from "../findings.ts";
import { awsError, type FaultProxy, withFaultProxy } from "./fault_proxy.ts";
import type { Fixture, FixtureOptions } from "./fixture.ts";
import { freshQueue } from "./harness.ts";

const ignore = await absentSqs({ kind: "moto" });
const moto = brokerOfFile(ignore, () => startSqs({ kind: "moto" }));

const EMPTY = { ready: 0, delayed: 0, inFlight: 0 };
const FOURTEEN_DAYS_IN_SECONDS = String(14 * 24 * 3_600);
const arnOf = (queue: string): string => `arn:aws:sqs:us-east-1:123456789012:${queue}`;

/** Registers a test whose queue has no dead-letter queue. */
function it(
  title: string,
  work: (fixture: Fixture, proxy: FaultProxy) => Promise<void>,
  options?: FixtureOptions,
): void {
  test(`sqs: ${title}`, () =>
    withFaultProxy(moto().url, async (fixture, proxy) => {
      await fixture.peer.deleteQueue(fixture.dead);
      await work(fixture, proxy);
    }, options), { ignore });
}

/** Gives the queue a RedrivePolicy, and returns the name of its new target. */
async function addRedrivePolicy({ peer, queue }: Fixture): Promise<string> {
  const target = freshQueue();
  await peer.call("CreateQueue", {
    QueueName: target,
    Attributes: { MessageRetentionPeriod: FOURTEEN_DAYS_IN_SECONDS },
  });
  const RedrivePolicy = JSON.stringify({ deadLetterTargetArn: arnOf(target), maxReceiveCount: 10 });
  await peer.call("SetQueueAttributes", {
    QueueUrl: await peer.urlOf(queue),
    Attributes: { RedrivePolicy },
  });
  return target;
}

/** Creates a client behind the proxy, whose handler fails for good. */
function failingClient(
  fixture: Fixture,
  { options: { endpoint } }: FaultProxy,
  options: BabelQueueOptions = {},
): RecordedClient {
  const client = fixture.client(options, fixture.makeWithOwnClient({ endpoint }));
  client.bq.handle(SAMPLE_URN, () => Promise.reject(new NonRetriableError("broken")));
  return client;
}

async function failMessages(fixture: Fixture, { bq }: RecordedClient, count = 1): Promise<void> {
  for (let n = 0; n < count; n++) await fixture.peer.send(fixture.queue, SAMPLE_BODY);
  await bq.consume({ maxMessages: count, waitMs: 30_000 });
}

function reportedQueues({ seen }: RecordedClient): (string | undefined)[] {
  return seen.of("deadLettered").map(({ deadLetterQueue }) => deadLetterQueue);
}

it("a worker whose handlers succeed sends no request about the dead-letter queue", async (fixture) => {
  await addRedrivePolicy(fixture);
  await fixture.peer.send(fixture.queue, SAMPLE_BODY);
  const { bq, seen } = fixture.client();
  await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: 1, waitMs: 30_000 });
  assert.deepEqual(fixture.calls.map(({ name }) => name), [
    "ListQueues",
    "GetQueueUrl",
    "GetQueueAttributes",
    "ReceiveMessage",
    "DeleteMessageBatch",
  ]);
  assert.deepEqual(seen.of("warning"), []);
});

for (const fifo of [false, true]) {
  it(
    `the first dead letter of a ${fifo ? "FIFO" : "standard"} queue creates a queue with ` +
      "14 days' retention and the same KMS key (S34)",
    async (fixture, proxy) => {
      const client = failingClient(fixture, proxy, { concurrency: 3 });
      await failMessages(fixture, client, 3);
      assert.equal(proxy.of("CreateQueue").length, 1);
      const { Attributes } = await fixture.peer.call("GetQueueAttributes", {
        QueueUrl: await fixture.peer.urlOf(fixture.dead),
        AttributeNames: ["All"],
      });
      const { MessageRetentionPeriod, KmsMasterKeyId, FifoQueue } = Object(Attributes);
      assert.equal(MessageRetentionPeriod, FOURTEEN_DAYS_IN_SECONDS);
      assert.equal(KmsMasterKeyId, "alias/orders");
      assert.equal(FifoQueue === "true", fifo);
      assert.deepEqual(await fixture.peer.size(fixture.dead), { ...EMPTY, ready: 3 });
      assert.deepEqual(await fixture.peer.size(fixture.queue), EMPTY);
    },
    { fifo, attributes: { KmsMasterKeyId: "alias/orders" } },
  );
}

it("a dead letter is sent again if its new queue is not usable yet", async (fixture, proxy) => {
  const missing = awsError(400, "QueueDoesNotExist");
  proxy.next("SendMessageBatch", missing, missing);
  const client = failingClient(fixture, proxy);
  await failMessages(fixture, client);
  assert.deepEqual(reportedQueues(client), [fixture.dead]);
});

for (const action of ["CreateQueue", "GetQueueAttributes"]) {
  it(
    `if ${action} is denied, the message is kept and the error names the cure`,
    async (fixture, proxy) => {
      proxy.fault = (request) =>
        request.action === action ? awsError(403, "AccessDenied")(request) : undefined;
      const client = failingClient(fixture, proxy);
      await failMessages(fixture, client);
      const [failure] = client.seen.of("writeFailed");
      assert.match(
        String(failure?.error),
        new RegExp(`lack the permission sqs:${action}.*create it`),
      );
      assert.deepEqual(await fixture.peer.size(fixture.queue), { ...EMPTY, inFlight: 1 });
    },
  );
}

it(
  "with a RedrivePolicy, dead letters go to its target and can be redriven (S34)",
  async (fixture, proxy) => {
    const target = await addRedrivePolicy(fixture);
    const client = failingClient(fixture, proxy);
    await failMessages(fixture, client);
    await failMessages(fixture, client);
    assert.deepEqual(reportedQueues(client), [target, target]);
    assert.deepEqual(client.seen.of("warning"), []);
    assert.equal(proxy.of("CreateQueue").length, 0);
    // Only the first letter tries the missing queue.
    assert.equal(proxy.of("SendMessageBatch").length, 3);

    assertFaults(await faultsOf(client.bq.transport, fixture.queue));
    assert.equal((await redrive(client.bq, target)).redriven, 2);
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ...EMPTY, ready: 2 });
  },
);

it("a denied dead letter goes to the RedrivePolicy's target", async (fixture, proxy) => {
  const target = await addRedrivePolicy(fixture);
  proxy.next("SendMessageBatch", awsError(403, "AccessDenied"));
  const client = failingClient(fixture, proxy);
  await failMessages(fixture, client);
  assert.deepEqual(reportedQueues(client), [target]);
});

it(
  "an existing dead-letter queue is preferred to the RedrivePolicy's target",
  async (fixture, proxy) => {
    await addRedrivePolicy(fixture);
    await fixture.peer.call("CreateQueue", { QueueName: fixture.dead });
    const client = failingClient(fixture, proxy);
    await failMessages(fixture, client);
    assert.deepEqual(reportedQueues(client), [fixture.dead]);
  },
);

it(
  "a worker warns once if the target replaces a queue that `deadLetter` names",
  async (fixture, proxy) => {
    const target = await addRedrivePolicy(fixture);
    const client = failingClient(fixture, proxy, { deadLetter: "misspelled" });
    await failMessages(fixture, client, 2);
    assert.deepEqual(reportedQueues(client), [target, target]);
    assert.deepEqual(client.seen.of("warning").map(({ code }) => code), ["noDeadLetterQueue"]);
  },
);

it("on Lambda, `deadLetter: true` writes to the RedrivePolicy's target", async (fixture, proxy) => {
  const target = await addRedrivePolicy(fixture);
  const client = failingClient(fixture, proxy, { deadLetter: true });
  const Records = [{
    messageId: "1",
    receiptHandle: "receipt",
    body: SAMPLE_BODY,
    eventSourceARN: arnOf(fixture.queue),
  }];
  const { batchItemFailures } = await sqsLambda(client.bq)({ Records });
  assert.deepEqual(batchItemFailures, []);
  assert.deepEqual(reportedQueues(client), [target]);
  assert.deepEqual(await fixture.peer.size(target), { ...EMPTY, ready: 1 });
});

it("a webhook's dead letter creates its queue", async (fixture, proxy) => {
  const { bq } = failingClient(fixture, proxy, { deadLetter: true });
  await receiveMessages(bq, [{ body: SAMPLE_BODY }]);
  assert.deepEqual(await fixture.peer.size(fixture.dead), { ...EMPTY, ready: 1 });
});
