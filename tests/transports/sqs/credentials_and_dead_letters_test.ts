/**
 * Tests that `transports/sqs/` loses no message and keeps running despite failing credentials,
 * clock skew, lost responses, and dead letters that SQS would refuse. A proxy in front of ElasticMQ
 * injects the faults.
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

const faultTest = await faultTests();
const SEND = "SendMessageBatch";
const ONE_MESSAGE = { maxMessages: 1, waitMs: 30_000 };

function failingHandler(text: string = "broken"): () => never {
  return () => {
    throw new NonRetriableError(text);
  };
}

for (const factory of ["sqs()", "sqsFetch()"]) {
  const createTransport = (
    fixture: Fixture,
    proxy: Pick<FaultProxy, "options">,
    overrides: Pick<SqsOptions, "credentials" | "maxMessageBytes"> = {},
  ) => {
    const options = {
      url: "sqs://us-east-1",
      ...proxy.options,
      credentials: CREDENTIALS,
      ...overrides,
    };
    return factory === "sqs()" ? fixture.makeWithOwnClient(options) : sqsFetch(options);
  };

  faultTest(
    `${factory} publishes although the local clock is an hour behind`,
    async (fixture, proxy) => {
      // The proxy refuses a signature whose time differs from its own by five minutes or more.
      proxy.fault = ({ headers }) => {
        const serverNow = new Date(Date.now() + 3_600_000);
        const signedAt = headers.get("x-amz-date")!
          .replace(/(....)(..)(..T..)(..)/, "$1-$2-$3:$4:");
        if (Math.abs(Date.parse(signedAt) - serverNow.getTime()) < 300_000) return undefined;
        const body = { __type: "InvalidSignatureException", message: "Signature expired" };
        return Response.json(body, { status: 403, headers: { date: serverNow.toUTCString() } });
      };
      await fixture.clientOn(createTransport(fixture, proxy)).bq.publish(SAMPLE_URN, {});
      assert.deepEqual(await fixture.peer.size(fixture.queue), {
        ready: 1,
        delayed: 0,
        inFlight: 0,
      });
    },
  );

  faultTest(
    `${factory} treats an expired token as fatal only if the credentials are static`,
    async (fixture, proxy) => {
      for (const credentials of [CREDENTIALS, () => CREDENTIALS]) {
        proxy.next(SEND, awsError(403, "ExpiredToken"));
        const { bq } = fixture.clientOn(createTransport(fixture, proxy, { credentials }));
        await assert.rejects(bq.publish(SAMPLE_URN, {}), { fatal: credentials === CREDENTIALS });
      }
    },
  );

  faultTest(
    `${factory} fails a publish that is aborted while it waits for credentials, and never sends it`,
    async (fixture, proxy) => {
      const deadline = new AbortController();
      const { opened, open } = latch();
      let areCredentialsSlow = false;
      const credentials = async () => {
        if (areCredentialsSlow) {
          deadline.abort();
          await opened;
        }
        return CREDENTIALS;
      };
      const transport = await fixture.opened(createTransport(fixture, proxy, { credentials }));
      areCredentialsSlow = true;
      const [late] = await transport.publish(fixture.queue, [{ body: bytes("late") }], deadline);
      assert.equal(late!.status, "failed");

      // The credentials arrive, but only the next message may be sent.
      open();
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
      assert.deepEqual(await fixture.peer.bodies(fixture.queue), [SAMPLE_BODY]);
    },
  );

  faultTest(`${factory} fails a publish whose connection is refused`, async (fixture, proxy) => {
    const tcp = await startProxy(Number(new URL(proxy.options.endpoint).port));
    const options = { ...proxy.options, endpoint: `http://127.0.0.1:${tcp.port}` };
    // Disable keep-alive, so that the publish has to open a new connection.
    proxy.next("ListQueues", () => Response.json({}, { headers: { connection: "close" } }));
    const deadline = new AbortController();
    // The transport draws the jitter when its backoff begins.
    let timer: unknown;
    const random = (): number => {
      timer ??= setTimeout(() => deadline.abort());
      return 0;
    };
    const transport = await fixture.opened(createTransport(fixture, { options }), { random });
    await tcp.close();
    const [outcome] = await transport.publish(
      fixture.queue,
      [{ body: bytes(SAMPLE_BODY) }],
      deadline,
    );
    assert.equal(outcome!.status, "failed");
  });

  faultTest(
    `${factory} keeps both dead letters if a pushed FIFO message fails twice (S25)`,
    async (fixture, proxy) => {
      const { bq } = fixture.clientOn(createTransport(fixture, proxy, { maxMessageBytes: 1_024 }), {
        deadLetter: true,
      });
      // The error exceeds `maxMessageBytes`, so both dead letters are the same unchanged body.
      bq.handle(SAMPLE_URN, failingHandler("too long for a record ".repeat(50)));
      const pushed = { body: SAMPLE_BODY, key: "seven" };
      await receiveMessages(bq, [pushed, pushed]);
      const records = await fixture.peer.receive(fixture.dead, 10);
      assert.deepEqual(
        records.map(({ Body, Attributes }) => ({
          body: Body,
          group: Attributes?.["MessageGroupId"],
        })),
        [{ body: SAMPLE_BODY, group: "seven" }, { body: SAMPLE_BODY, group: "seven" }],
      );
    },
    { fifo: true },
  );
}

faultTest(
  "a credentials provider that fails to refresh is retried, and does not stop an outbox relay",
  async (fixture, proxy) => {
    // Every call decrements this count, so it is negative once a call has succeeded.
    let remainingFailures = 0;
    const credentials = () => {
      const shouldFail = remainingFailures > 0;
      remainingFailures--;
      return shouldFail
        ? Promise.reject(Object.assign(new Error("none"), { name: "CredentialsProviderError" }))
        : Promise.resolve({ ...CREDENTIALS, expiration: new Date(0) });
    };
    const { endpoint, prefix } = proxy.options;
    const client = new SQSClient({ region: "us-east-1", endpoint, credentials });
    fixture.onClose(() => client.destroy());
    const { bq } = fixture.client({}, fixture.make({ client, prefix }));
    await bq.connect();
    remainingFailures = 2;
    await bq.publish(SAMPLE_URN, {});
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 1, delayed: 0, inFlight: 0 });

    // An unreadable response makes the transport reconnect, and the provider fails meanwhile.
    proxy.next("SendMessageBatch", () => {
      remainingFailures = 3;
      return new Response("<html>");
    });
    const store = new InMemoryOutboxStore();
    const stop = new AbortController();
    await new Outbox(bq, store).publish(null, SAMPLE_URN, {});
    const relay = new OutboxRelay(bq, store).run({ signal: stop.signal });
    await Promise.race([relay, eventually(() => store.pendingCount() === 0)]);
    stop.abort();
    await relay;
    assert.ok(
      remainingFailures < 0,
      `the provider has not recovered: its count is ${remainingFailures}`,
    );
    // The request with the unreadable response never reached the server.
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 2, delayed: 0, inFlight: 0 });
  },
);

faultTest(
  "an access key that is refused at every reconnect becomes fatal after two minutes",
  async (fixture, proxy) => {
    let elapsedMs = 0;
    const clock = { ...systemClock, elapsed: () => elapsedMs };
    const transport = await fixture.opened(fixture.makeWithOwnClient(proxy.options), {
      clock,
      random: () => 0,
    });
    const subscription = await fixture.subscribe(transport);
    await subscription.receive(1, 0);

    // An unreadable response drops the connection. Each reconnect then sends `ListQueues`, which
    // moves the clock and is refused.
    const reconnectTimesMs = [0, 40_000, 80_000, 120_000];
    proxy.fault = (request) => {
      if (request.action !== "ListQueues") return new Response("<html>");
      elapsedMs = reconnectTimesMs.shift() ?? elapsedMs;
      return awsError(403, "InvalidClientTokenId")(request);
    };
    await assert.rejects(subscription.receive(1, 0), { fatal: false });
    await eventually(() => assert.rejects(subscription.receive(1, 0), { fatal: true }));
    assert.equal(elapsedMs, 120_000);
  },
);

faultTest(
  "a FIFO receive whose response is lost is repeated with the same attempt id (S10)",
  async (fixture, proxy) => {
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    proxy.next("ReceiveMessage", ({ forward }) => forward().then(() => new Response("<html>")));
    const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    assert.equal((await bq.handle(SAMPLE_URN, () => {}).consume(ONE_MESSAGE)).handled, 1);
    const ids = proxy.of("ReceiveMessage").map(({ input }) =>
      Object(input).ReceiveRequestAttemptId
    );
    // `String` makes the comparison fail if both requests have no id.
    assert.deepEqual(ids, [String(ids[0]), ids[0]]);
  },
  { fifo: true, attributes: { VisibilityTimeout: "600" } },
);

faultTest(
  "a FIFO message keeps its group when it is dead-lettered and redriven (S25)",
  async (fixture) => {
    const { bq } = fixture.client({ deadLetter: true });
    for (const key of ["a", "b"]) await bq.publish(SAMPLE_URN, { key }, { key });
    await bq.handle(SAMPLE_URN, failingHandler()).consume({ ...ONE_MESSAGE, maxMessages: 2 });
    assert.equal((await redrive(bq, fixture.dead)).redriven, 2);
    const groups = (await fixture.peer.receive(fixture.queue, 10))
      .map(({ Body, Attributes }) => ({
        key: JSON.parse(Body).data.key,
        group: Attributes?.["MessageGroupId"],
      }));
    groups.sort((a, b) => a.key.localeCompare(b.key));
    assert.deepEqual(groups, [{ key: "a", group: "a" }, { key: "b", group: "b" }]);
  },
  { fifo: true },
);

faultTest(
  "a dead letter preserves an error message with characters that SQS forbids",
  async (fixture) => {
    const text = "a\u0000\ufffe\uffffz";
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    await fixture.client({ deadLetter: true }).bq.handle(SAMPLE_URN, failingHandler(text)).consume(
      ONE_MESSAGE,
    );
    assert.equal(JSON.parse((await fixture.take(fixture.dead)).Body).dead_letter.error, text);
  },
);

faultTest("an oversized dead letter is replaced with the original body", async (fixture, proxy) => {
  const cases = [
    { refusedBy: "the transport", maxMessageBytes: 1_024 },
    { refusedBy: "SQS", maxMessageBytes: 1_048_576 },
  ];
  for (const { refusedBy, maxMessageBytes } of cases) {
    if (refusedBy === "SQS") {
      proxy.next(
        SEND,
        refuseFirst("InvalidParameterValue", true, "Message must be shorter than 1024 bytes"),
      );
    }
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const transport = fixture.makeWithOwnClient({ ...proxy.options, maxMessageBytes });
    const { bq } = fixture.client({ deadLetter: true }, transport);
    await bq.handle(SAMPLE_URN, failingHandler("long ".repeat(300))).consume(ONE_MESSAGE);
    const { Body } = await fixture.take(fixture.dead);
    assert.equal(Body, SAMPLE_BODY, `after a refusal by ${refusedBy}, the body is ${Body}`);
    const size = await fixture.peer.size(fixture.queue);
    assert.deepEqual(
      size,
      { ready: 0, delayed: 0, inFlight: 0 },
      `after a refusal by ${refusedBy}, the queue has ${JSON.stringify(size)}`,
    );
  }
});

faultTest(
  "after BatchRequestTooLong, the messages are resent one by one",
  async (fixture, proxy) => {
    proxy.next(SEND, awsError(400, "BatchRequestTooLong"));
    const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    await bq.publishMany([{ message: SAMPLE_URN, data: {} }, { message: SAMPLE_URN, data: {} }]);
    assert.deepEqual(proxy.of(SEND).map(({ input }) => input.Entries.length), [2, 1, 1]);
  },
);

faultTest(
  "the dead letter of an SNS notification suggests raw message delivery",
  async (fixture) => {
    const body = {
      Type: "Notification",
      MessageId: "1",
      TopicArn: "arn:aws:sns:r:0:t",
      Message: SAMPLE_BODY,
    };
    await fixture.peer.send(fixture.queue, JSON.stringify(body, null, 2));
    await fixture.client({ deadLetter: true }).bq.handle(SAMPLE_URN, () => {}).consume(ONE_MESSAGE);
    const { dead_letter } = JSON.parse((await fixture.take(fixture.dead)).Body);
    assert.match(dead_letter.error, /SNS: turn on raw message delivery/);
  },
);
