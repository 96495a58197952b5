/**
 * Troubles of SQS that must cost no message and no worker: credentials, clocks, lost answers, and
 * records that SQS would refuse.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SQSClient } from "@aws-sdk/client-sqs";
import { NonRetriableError } from "@bq/core";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { redrive } from "@bq/core/redrive";
import { systemClock } from "@bq/core/transport";
import { receiveMessages } from "@bq/core/webhook";
import type { SqsOptions } from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { startProxy } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { latch } from "../../fixtures/client.ts";
import { eventually } from "../../fixtures/harness.ts";
import { awsError, type FaultProxy, faultTests, refuseFirst } from "./fault_proxy.ts";
import type { Fixture } from "./fixture.ts";
import { CREDENTIALS } from "./harness.ts";

const troubleTest = await faultTests();
const SEND = "SendMessageBatch";
const ONE = { maxMessages: 1, waitMs: 30_000 };

function fail(text: string = "broken"): () => never {
  return () => {
    throw new NonRetriableError(text);
  };
}

for (const by of ["sqs()", "sqsFetch()"]) {
  const make = (
    fixture: Fixture,
    proxy: Pick<FaultProxy, "options">,
    more: Pick<SqsOptions, "credentials" | "maxMessageBytes"> = {},
  ) => {
    const options = { url: "sqs://us-east-1", ...proxy.options, credentials: CREDENTIALS, ...more };
    return by === "sqs()" ? fixture.makeWithOwnClient(options) : sqsFetch(options);
  };

  troubleTest(`${by} corrects a clock that is an hour off`, async (fixture, proxy) => {
    proxy.fault = ({ headers }) => {
      const now = new Date(Date.now() + 3_600_000);
      const signed = headers.get("x-amz-date")!
        .replace(/(....)(..)(..T..)(..)/, "$1-$2-$3:$4:");
      if (Math.abs(Date.parse(signed) - now.getTime()) < 300_000) return undefined;
      const body = { __type: "InvalidSignatureException", message: "Signature expired" };
      return Response.json(body, { status: 403, headers: { date: now.toUTCString() } });
    };
    await fixture.clientOn(make(fixture, proxy)).bq.publish(SAMPLE_URN, {});
    assert.deepEqual(await fixture.peer.count(fixture.queue), [1, 0, 0]);
  });

  troubleTest(`${by} calls an expired token fatal only if it is fixed`, async (fixture, proxy) => {
    for (const credentials of [CREDENTIALS, () => CREDENTIALS]) {
      proxy.next(SEND, awsError(403, "ExpiredToken"));
      const { bq } = fixture.clientOn(make(fixture, proxy, { credentials }));
      await assert.rejects(bq.publish(SAMPLE_URN, {}), { fatal: credentials === CREDENTIALS });
    }
  });

  troubleTest(
    `${by} fails a publish that ends before its credentials come`,
    async (fixture, proxy) => {
      const deadline = new AbortController();
      const { opened, open } = latch();
      let slow = false;
      const credentials = async () => {
        if (slow) await (deadline.abort(), opened);
        return CREDENTIALS;
      };
      const transport = await fixture.opened(make(fixture, proxy, { credentials }));
      slow = true;
      const [late] = await transport.publish(fixture.queue, [{ body: bytes("late") }], deadline);
      assert.equal(late!.status, "failed");
      open();
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
      assert.deepEqual(await fixture.peer.bodies(fixture.queue), [SAMPLE_BODY]);
    },
  );

  troubleTest(`${by} fails a publish whose connection is refused`, async (fixture, proxy) => {
    const tcp = await startProxy(Number(new URL(proxy.options.endpoint).port));
    const options = { ...proxy.options, endpoint: `http://127.0.0.1:${tcp.port}` };
    // Without a kept connection, the publish has to make a new one.
    proxy.next("ListQueues", () => Response.json({}, { headers: { connection: "close" } }));
    const deadline = new AbortController();
    // The transport draws the jitter when its backoff begins.
    let timer: unknown;
    const random = (): number => (timer ??= setTimeout(() => deadline.abort()), 0);
    const transport = await fixture.opened(make(fixture, { options }), { random });
    await tcp.close();
    const [outcome] = await transport.publish(
      fixture.queue,
      [{ body: bytes(SAMPLE_BODY) }],
      deadline,
    );
    assert.equal(outcome!.status, "failed");
  });

  troubleTest(`${by} keeps every record of a pushed FIFO message (S25)`, async (fixture, proxy) => {
    const { bq } = fixture.clientOn(make(fixture, proxy, { maxMessageBytes: 1_024 }), {
      deadLetter: true,
    });
    bq.handle(SAMPLE_URN, fail("too long for a record ".repeat(50)));
    const pushed = { body: SAMPLE_BODY, key: "seven" };
    await receiveMessages(bq, [pushed, pushed]);
    const records = await fixture.peer.receive(fixture.dead, 10);
    assert.deepEqual(
      records.map(({ Body, Attributes }) => [Body, Attributes?.["MessageGroupId"]]),
      [[SAMPLE_BODY, "seven"], [SAMPLE_BODY, "seven"]],
    );
  }, { fifo: true });
}

troubleTest(
  "a provider that fails to refresh is asked again, and ends no relay",
  async (fixture, proxy) => {
    let failures = 0;
    const credentials = () =>
      failures-- > 0
        ? Promise.reject(Object.assign(new Error("none"), { name: "CredentialsProviderError" }))
        : Promise.resolve({ ...CREDENTIALS, expiration: new Date(0) });
    const { endpoint, prefix } = proxy.options;
    const client = new SQSClient({ region: "us-east-1", endpoint, credentials });
    fixture.onClose(() => client.destroy());
    const { bq } = fixture.client({}, fixture.make({ client, prefix }));
    await bq.connect();
    failures = 2;
    await bq.publish(SAMPLE_URN, {});
    assert.deepEqual(await fixture.peer.count(fixture.queue), [1, 0, 0]);

    // An answer that is no answer of SQS makes the transport dial again, and that dial meets the failures.
    proxy.next("SendMessageBatch", () => (failures = 3, new Response("<html>")));
    const store = new InMemoryOutboxStore();
    const stop = new AbortController();
    await new Outbox(bq, store).publish(null, SAMPLE_URN, {});
    const relay = new OutboxRelay(bq, store).run({ signal: stop.signal });
    await Promise.race([relay, eventually(() => store.pendingCount() === 0)]);
    stop.abort();
    await relay;
    assert.ok(failures < 0);
    assert.deepEqual(await fixture.peer.count(fixture.queue), [2, 0, 0]);
  },
);

troubleTest(
  "a key that is refused at each redial is fatal after two minutes",
  async (fixture, proxy) => {
    let aheadMs = 0;
    const clock = { ...systemClock, elapsed: () => aheadMs };
    const transport = await fixture.opened(fixture.makeWithOwnClient(proxy.options), {
      clock,
      random: () => 0,
    });
    const subscription = await fixture.subscribe(transport);
    await subscription.receive(1, 0);
    const dialsAtMs = [0, 40_000, 80_000, 120_000];
    proxy.fault = (request) => {
      if (request.action !== "ListQueues") return new Response("<html>");
      aheadMs = dialsAtMs.shift() ?? aheadMs;
      return awsError(403, "InvalidClientTokenId")(request);
    };
    await assert.rejects(subscription.receive(1, 0), { fatal: false });
    await eventually(() => assert.rejects(subscription.receive(1, 0), { fatal: true }));
    assert.equal(aheadMs, 120_000);
  },
);

troubleTest("a FIFO receive whose answer is lost is repeated (S10)", async (fixture, proxy) => {
  await fixture.peer.send(fixture.queue, SAMPLE_BODY);
  proxy.next("ReceiveMessage", ({ forward }) => forward().then(() => new Response("<html>")));
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  assert.equal((await bq.handle(SAMPLE_URN, () => {}).consume(ONE)).handled, 1);
  const ids = proxy.of("ReceiveMessage").map(({ input }) => Object(input).ReceiveRequestAttemptId);
  assert.deepEqual(ids, [String(ids[0]), ids[0]]);
}, { fifo: true, attributes: { VisibilityTimeout: "600" } });

troubleTest("a record and its redrive keep the group of the message (S25)", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true });
  for (const key of ["a", "b"]) await bq.publish(SAMPLE_URN, { key }, { key });
  await bq.handle(SAMPLE_URN, fail()).consume({ ...ONE, maxMessages: 2 });
  assert.equal((await redrive(bq, fixture.dead)).redriven, 2);
  const groups = (await fixture.peer.receive(fixture.queue, 10))
    .map(({ Body, Attributes }) => JSON.parse(Body).data.key + Attributes?.["MessageGroupId"]);
  assert.deepEqual(groups.sort(), ["aa", "bb"]);
}, { fifo: true });

troubleTest("a record carries an error text with characters that SQS forbids", async (fixture) => {
  const text = "a\u0000\ufffe\uffffz";
  await fixture.peer.send(fixture.queue, SAMPLE_BODY);
  await fixture.client({ deadLetter: true }).bq.handle(SAMPLE_URN, fail(text)).consume(ONE);
  assert.equal(JSON.parse((await fixture.take(fixture.dead)).Body).dead_letter.error, text);
});

troubleTest("a record that is too large becomes the unchanged bytes", async (fixture, proxy) => {
  // First our own check refuses the record, then SQS does.
  for (const maxMessageBytes of [1_024, 1_048_576]) {
    if (maxMessageBytes > 1_024) {
      proxy.next(
        SEND,
        refuseFirst("InvalidParameterValue", true, "Message must be shorter than 1024 bytes"),
      );
    }
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const transport = fixture.makeWithOwnClient({ ...proxy.options, maxMessageBytes });
    const { bq } = fixture.client({ deadLetter: true }, transport);
    await bq.handle(SAMPLE_URN, fail("long ".repeat(300))).consume(ONE);
    assert.equal((await fixture.take(fixture.dead)).Body, SAMPLE_BODY);
    assert.deepEqual(await fixture.peer.count(fixture.queue), [0, 0, 0]);
  }
});

troubleTest("a batch that SQS finds too long is sent one by one", async (fixture, proxy) => {
  proxy.next(SEND, awsError(400, "BatchRequestTooLong"));
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  await bq.publishMany([{ message: SAMPLE_URN, data: {} }, { message: SAMPLE_URN, data: {} }]);
  assert.deepEqual(proxy.of(SEND).map(({ input }) => input.Entries.length), [2, 1, 1]);
});

troubleTest("the record of an SNS notification names raw delivery", async (fixture) => {
  const body = {
    Type: "Notification",
    MessageId: "1",
    TopicArn: "arn:aws:sns:r:0:t",
    Message: SAMPLE_BODY,
  };
  await fixture.peer.send(fixture.queue, JSON.stringify(body, null, 2));
  await fixture.client({ deadLetter: true }).bq.handle(SAMPLE_URN, () => {}).consume(ONE);
  const { dead_letter } = JSON.parse((await fixture.take(fixture.dead)).Body);
  assert.match(dead_letter.error, /SNS: turn on raw message delivery/);
});

troubleTest("a worker warns at its start of a missing dead-letter queue", async (fixture) => {
  await fixture.peer.forbidDead(fixture.queue, true);
  const { bq, seen } = fixture.client({ deadLetter: true });
  await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs: 0 });
  assert.ok(seen.of("warning").some(({ code }) => code === "noDeadLetterQueue"));
});
