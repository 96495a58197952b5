/**
 * Tests how `transports/sqs/` handles AWS errors, which a proxy injects in front of ElasticMQ.
 *
 * An _entry_ is one operation in a batch request. A publish is _uncertain_ if SQS may have stored
 * the message. A _snapshot_ is a subscription that delivers only the messages that were in the
 * queue when it began.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { systemClock, type TransportEvent } from "@bq/core/transport";
import { sqsFetch } from "@bq/sqs/fetch";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { latch } from "../../fixtures/client.ts";
import { eventually } from "../../fixtures/harness.ts";
import { awsError, type Fault, type FaultProxy, faultTests, refuseFirst } from "./fault_proxy.ts";
import type { Fixture } from "./fixture.ts";
import { bareClient, CREDENTIALS } from "./harness.ts";

const faultTest = await faultTests();

const SEND = "SendMessageBatch";
const CHANGE = "ChangeMessageVisibilityBatch";
const throttle = awsError(400, "RequestThrottled");
const deny = awsError(403, "AccessDenied");
const unavailable: Fault = () => new Response("<html>busy</html>", { status: 503 });
/** Lets the server execute the request, but makes the response unreadable. */
const garble: Fault = ({ forward }) => forward().then(() => new Response("<html>"));

for (const factory of ["sqs()", "sqsFetch()"]) {
  const createTransport = (
    fixture: Fixture,
    proxy: FaultProxy,
    credentials = () => CREDENTIALS,
  ) => {
    const options = { url: "sqs://us-east-1", ...proxy.options, credentials };
    return factory === "sqs()" ? fixture.makeWithOwnClient(options) : sqsFetch(options);
  };

  faultTest(
    `${factory} retries after throttling, a 5xx or a transient entry error, but fails an invalid entry`,
    async (fixture, proxy) => {
      const transport = await fixture.opened(createTransport(fixture, proxy));
      const publishTwo = async () => {
        const messages = [{ body: bytes(SAMPLE_BODY) }, { body: bytes(SAMPLE_BODY) }];
        const outcomes = await transport.publish(fixture.queue, messages);
        return outcomes.map(({ status }) => status);
      };
      proxy.next(SEND, throttle, unavailable, refuseFirst("InternalError", false));
      assert.deepEqual(await publishTwo(), ["confirmed", "confirmed"]);
      proxy.next(SEND, refuseFirst("InvalidMessageContents", true));
      assert.deepEqual(await publishTwo(), ["failed", "confirmed"]);

      // The first publish sends both entries three times, and then only the refused entry. The
      // second publish is not retried.
      assert.deepEqual(proxy.of(SEND).map(({ input }) => input.Entries.length), [2, 2, 2, 1, 2]);
      assert.deepEqual(await fixture.peer.size(fixture.queue), {
        ready: 3,
        delayed: 0,
        inFlight: 0,
      });
    },
  );

  faultTest(`${factory} names the cause of a failed publish`, async (fixture, proxy) => {
    const { bq } = fixture.clientOn(createTransport(fixture, proxy));
    const cases = [
      {
        what: "an expired token",
        faults: [awsError(403, "ExpiredTokenException")],
        code: "connection",
        message: /session token .* has expired/,
      },
      {
        what: "an unknown access key",
        faults: [awsError(403, "InvalidClientTokenId")],
        code: "connection",
        message: /check the access key/,
      },
      {
        what: "a denial after throttling",
        faults: [throttle, deny],
        code: "connection",
        message: /lack the permission sqs:SendMessage/,
      },
      {
        what: "status 404",
        faults: [() => new Response("", { status: 404 })],
        code: "publish_failed",
        message: /^Cannot publish/,
      },
      {
        what: "status 301",
        faults: [() => new Response("", { status: 301 })],
        code: "publish_failed",
        message: /^Cannot publish/,
      },
      {
        what: "a denial after status 503",
        faults: [unavailable, deny],
        code: "publish_uncertain",
        message: /lack the permission/,
      },
      {
        what: "an unreadable response",
        faults: [garble],
        code: "publish_uncertain",
        message: /^Cannot confirm/,
      },
    ];
    for (const { what, faults, code, message } of cases) {
      proxy.next(SEND, ...faults);
      await assert.rejects(bq.publish(SAMPLE_URN, {}), { code, message }).catch((cause) => {
        throw new Error(`Wrong result for ${what}: ${cause}`, { cause });
      });
    }
    // Only the request with the unreadable response has reached the server.
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 1, delayed: 0, inFlight: 0 });
  });

  faultTest(
    `${factory} resends a FIFO publish after an unreadable response, and SQS stores it once`,
    async (fixture, proxy) => {
      proxy.next(SEND, garble);
      await fixture.clientOn(createTransport(fixture, proxy)).bq.publish(SAMPLE_URN, {});
      assert.equal(proxy.of(SEND).length, 2);
      assert.deepEqual(await fixture.peer.size(fixture.queue), {
        ready: 1,
        delayed: 0,
        inFlight: 0,
      });
    },
    { fifo: true },
  );

  faultTest(
    `${factory} withholds the later messages of a FIFO group after one fails`,
    async (fixture, proxy) => {
      const transport = await fixture.opened(createTransport(fixture, proxy));
      // A batch has ten entries, so the second message of group "a" (index 10) is in the next
      // batch.
      const keys = [..."abbbbbbbbb", ..."ab"];
      proxy.next(SEND, refuseFirst("InvalidMessageContents", true));
      const outcomes = await transport.publish(
        fixture.queue,
        keys.map((key, n) => ({ body: bytes(`${n}`), key })),
      );
      const statuses = outcomes.map(({ status }) => status);
      assert.deepEqual(statuses, keys.map((key) => key === "a" ? "failed" : "confirmed"));
      assert.match(`${Object(outcomes[10]).error}`, /InvalidMessageContents/);
      assert.deepEqual(await fixture.peer.size(fixture.queue), {
        ready: 10,
        delayed: 0,
        inFlight: 0,
      });
    },
    { fifo: true },
  );

  faultTest(
    `${factory} signs with rotated credentials, even after the credentials function throws`,
    async (fixture, proxy) => {
      let accessKeyId = "";
      let remainingFailures = 0;
      const { bq } = fixture.clientOn(createTransport(fixture, proxy, () => {
        if (remainingFailures > 0) {
          remainingFailures--;
          throw new Error("the vault is down");
        }
        return { accessKeyId, secretAccessKey: "secret", sessionToken: `token-${accessKeyId}` };
      }));
      for (accessKeyId of ["first", "second"]) {
        remainingFailures = 1;
        await bq.publish(SAMPLE_URN, {});
        const { headers } = proxy.of(SEND).at(-1)!;
        assert.match(headers.get("authorization")!, new RegExp(`Credential=${accessKeyId}/`));
        assert.equal(headers.get("x-amz-security-token"), `token-${accessKeyId}`);
      }
    },
  );
}

faultTest("rotating the access key under load loses no message", async (fixture, proxy) => {
  let accessKeyId = "first";
  const credentials = () => ({ accessKeyId, secretAccessKey: "secret" });
  const transport = fixture.makeWithOwnClient({ ...proxy.options, credentials, waitTimeMs: 1_000 });
  const { bq, seen } = fixture.client({ concurrency: 10 }, transport);
  const handled = new Set<unknown>();
  const running = bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n)).run();
  const hasUsedCurrentKey = (action: string): boolean =>
    proxy.of(action).some(({ headers }) =>
      headers.get("authorization")!.includes(`=${accessKeyId}/`)
    );
  let published = 0;
  for (accessKeyId of ["first", "second", "third"]) {
    await eventually(async () => {
      await Promise.all(
        Array.from({ length: 20 }, () => bq.publish(SAMPLE_URN, { n: published++ })),
      );
      return [SEND, "ReceiveMessage", "DeleteMessageBatch"].every(hasUsedCurrentKey);
    });
  }
  await eventually(() => handled.size === published);
  await bq.stop();
  await running;
  assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 0 });
  assert.deepEqual(seen.of("disconnected"), []);
});

faultTest(
  "an aborted long poll on a reused connection is not sent again",
  async (fixture, proxy) => {
    const transport = await fixture.transport(fixture.makeWithOwnClient(proxy.options));
    const subscription = await fixture.subscribe(transport);
    const { opened, open } = latch();
    fixture.onClose(open);
    proxy.next("ReceiveMessage", () => opened.then(() => Response.json({})));
    const receiving = subscription.receive(1, 20_000);
    await eventually(() => proxy.of("ReceiveMessage").length === 1);
    await subscription.close({ signal: AbortSignal.abort() });
    assert.deepEqual(await receiving, []);
    // A repeated poll would be sent immediately, and so arrive before these requests finish.
    for (let n = 0; n < 3; n++) {
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    }
    assert.equal(proxy.of("ReceiveMessage").length, 1);
  },
);

faultTest(
  "a worker requeues a message that its last poll receives after stop()",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    proxy.next("ReceiveMessage", async () => {
      void bq.stop();
      await fixture.peer.send(fixture.queue, SAMPLE_BODY);
      return undefined;
    });
    await bq.handle(SAMPLE_URN, () => {}).run();
    assert.deepEqual(seen.of("handled"), []);
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 1, delayed: 0, inFlight: 0 });
    // The worker's poll was the first receive, and `take` is the second.
    assert.equal((await fixture.take()).Attributes?.["ApproximateReceiveCount"], "2");
  },
);

faultTest(
  "a worker needs no permission to list or inspect, and reports a denied delete",
  async (fixture, proxy) => {
    for (const action of ["ListQueues", "GetQueueAttributes", "DeleteMessageBatch"]) {
      proxy.next(action, deny);
    }
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: 1 });
    assert.match(seen.of("settleFailed")[0]!.error.message, /permission sqs:DeleteMessage/);
    // A message whose delete fails is not requeued. Contract: S20.
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 1 });
  },
);

faultTest("an expired receipt affects only its own entry", async (fixture, proxy) => {
  const subscription = await fixture.subscribe(
    await fixture.transport(fixture.makeWithOwnClient(proxy.options)),
  );
  for (let n = 0; n < 4; n++) await fixture.peer.send(fixture.queue, SAMPLE_BODY);
  const [expiredAck, validAck, expiredLease, validLease] = await subscription.receive(4, 5_000);
  proxy.next(
    "DeleteMessageBatch",
    refuseFirst("InvalidParameterValue", true, "The receipt handle has expired."),
  );
  const acks = [expiredAck!, validAck!].map((delivery) =>
    settleOne(subscription, delivery, { kind: "ack" })
  );
  assert.deepEqual(await Promise.all(acks), ["expired", "settled"]);

  // Both extensions share one request. `extend` returns null for a lost lease.
  proxy.next(CHANGE, refuseFirst("MessageNotInflight", true));
  const [expiredEndMs, validEndMs] = await Promise.all([
    subscription.extend!(expiredLease!),
    subscription.extend!(validLease!),
  ]);
  assert.equal(expiredEndMs, null);
  assert.equal(typeof validEndMs, "number");
  assert.equal(proxy.of(CHANGE).length, 1);
});

faultTest(
  "a release does not overtake a lease extension that must be resent",
  async (fixture, proxy) => {
    let aheadMs = 0;
    const clock = { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs };
    const transport = await fixture.transport(fixture.makeWithOwnClient(proxy.options), { clock });
    const subscription = await fixture.subscribe(transport);
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const [delivery] = await subscription.receive(1, 5_000);
    proxy.next(CHANGE, refuseFirst("InternalError", false));
    // An extension is sent only when it moves the end of the lease.
    aheadMs = 2;
    await Promise.all([
      subscription.extend!(delivery!),
      settleOne(subscription, delivery!, { kind: "release", delayMs: 0 }),
    ]);
    // If the extension had arrived last, it would have hidden the message again.
    assert.deepEqual(await fixture.peer.size(fixture.queue), { ready: 1, delayed: 0, inFlight: 0 });
  },
);

// Contract: S22.
faultTest(
  "the transport warns of dropped headers, a missing receive count, a shortened delay and a failed requeue",
  async (fixture, proxy) => {
    const codes: string[] = [];
    const emit = (event: TransportEvent) => event.type === "warning" && codes.push(event.code);
    const transport = await fixture.transport(fixture.makeWithOwnClient(proxy.options), { emit });
    // An attribute name must not contain a space.
    const message = { body: bytes(SAMPLE_BODY), headers: { "no name": "1" } };
    await transport.publish(fixture.queue, [message, message]);
    const subscription = await fixture.subscribe(transport);
    proxy.next(
      "ReceiveMessage",
      ({ forward }) => forward({ MessageSystemAttributeNames: ["SentTimestamp"] }),
    );
    const [first] = await subscription.receive(2, 5_000);
    // SQS hides a message for at most 12 hours from its receive, and some of that time has passed.
    await settleOne(subscription, first!, { kind: "release", delayMs: 43_200_000 });
    // Closing tries to requeue the second message.
    proxy.next(CHANGE, deny);
    await subscription.close();
    assert.deepEqual(codes, ["headersDropped", "noReceiveCount", "delayCut", "notGivenBack"]);
  },
);

faultTest(
  "a denied receive is fatal immediately, or after two minutes if an earlier receive succeeded",
  async (fixture, proxy) => {
    const clock = fakeClock();
    const subscription = await fixture.subscribe(
      await fixture.transport(fixture.makeWithOwnClient(proxy.options), { clock }),
    );
    const assertReceiveDenied = async ({ fatal }: { fatal: boolean }): Promise<void> => {
      proxy.next("ReceiveMessage", deny);
      await assert.rejects(subscription.receive(1, 0), {
        fatal,
        message: /permission sqs:ReceiveMessage/,
      });
    };
    await assertReceiveDenied({ fatal: true });

    // After a successful receive, denials are tolerated for 120 s.
    await subscription.receive(1, 0);
    await assertReceiveDenied({ fatal: false });
    await clock.advance(119_999);
    await assertReceiveDenied({ fatal: false });
    await clock.advance(1);
    await assertReceiveDenied({ fatal: true });

    // Another successful receive resets that period.
    await subscription.receive(1, 0);
    await assertReceiveDenied({ fatal: false });
  },
);

faultTest(
  "a publish that is aborted during its backoff fails with the throttling error",
  async (fixture, proxy) => {
    const deadline = new AbortController();
    // The transport draws the jitter when its backoff begins.
    const random = (): number => {
      deadline.abort();
      return 0;
    };
    const transport = await fixture.transport(fixture.makeWithOwnClient(proxy.options), { random });
    proxy.next(SEND, throttle);
    const [outcome] = await transport.publish(
      fixture.queue,
      [{ body: bytes(SAMPLE_BODY) }],
      deadline,
    );
    assert.ok(outcome?.status === "failed", `the status is ${outcome?.status}`);
    assert.match(outcome.error.message, /RequestThrottled/);
  },
);

faultTest(
  "a publish whose request hangs does not block the next publish",
  async (fixture, proxy) => {
    const transport = await fixture.opened(fixture.makeWithOwnClient(proxy.options));
    const publish = async () =>
      (await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]))[0]!.status;
    const { promise, resolve } = Promise.withResolvers<undefined>();
    proxy.next(SEND, () => promise);
    const first = publish();
    await eventually(() => proxy.of(SEND).length === 1);
    const second = await publish();
    resolve(undefined);
    assert.equal(await first, "confirmed");
    assert.equal(second, "confirmed");
  },
);

const SHORT_WAITS = [
  { waitMs: 0, waitTimeMs: 20_000 },
  { waitMs: 100, waitTimeMs: 20_000 },
  { waitMs: 0, waitTimeMs: 0 },
];

for (const { waitMs, waitTimeMs } of SHORT_WAITS) {
  faultTest(
    `consume({ waitMs: ${waitMs} }) handles every message even if short polls find nothing, with waitTimeMs ${waitTimeMs}`,
    async (fixture, proxy) => {
      // On AWS, a short poll queries only some servers and may miss messages. Here it always does.
      proxy.fault = ({ input }) =>
        Reflect.get(input, "WaitTimeSeconds") === 0 ? Response.json({}) : undefined;
      const { bq } = fixture.client(
        {},
        fixture.makeWithOwnClient({ ...proxy.options, waitTimeMs }),
      );
      await bq.publishMany(Array.from({ length: 15 }, () => ({ message: SAMPLE_URN, data: {} })));
      assert.equal((await bq.handle(SAMPLE_URN, () => {}).consume({ waitMs })).handled, 15);
    },
  );
}

faultTest(
  "a worker writes dead letters to a queue that it may only send to",
  async (fixture, proxy) => {
    const { endpoint } = proxy.options;
    // SQS tells a role without `sqs:GetQueueUrl` that the queue does not exist.
    const hide = awsError(400, "QueueDoesNotExist");
    proxy.fault = (request) => {
      const { QueueName, QueueUrl } = request.input as { QueueName?: string; QueueUrl?: string };
      const isDeadLetterQueue = (QueueName ?? QueueUrl)?.endsWith(fixture.dead);
      if (!isDeadLetterQueue || request.action === SEND) return undefined;
      return (request.action === "GetQueueUrl" ? hide : deny)(request);
    };
    const { bq, seen } = fixture.client(
      { maxAttempts: 1, deadLetter: true },
      fixture.makeWithOwnClient({ endpoint }),
    );
    for (let n = 0; n < 2; n++) await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
    await bq.consume({ maxMessages: 2, waitMs: 10_000 });
    assert.deepEqual(await fixture.peer.size(fixture.dead), { ready: 2, delayed: 0, inFlight: 0 });
    // The queue and its dead-letter queue are each looked up once.
    assert.equal(proxy.of("GetQueueUrl").length, 2);
    assert.deepEqual(seen.of("warning").filter(({ code }) => code === "noDeadLetterQueue"), []);

    // A queue that really is missing is still reported.
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: "missing" }), /does not exist/);
  },
);

faultTest(
  "if GetQueueUrl is refused and the account is unknown, the error suggests the permission or prefix",
  async (fixture, proxy) => {
    proxy.next("GetQueueUrl", awsError(400, "QueueDoesNotExist"));
    const { bq } = fixture.client(
      {},
      fixture.makeWithOwnClient({ endpoint: proxy.options.endpoint }),
    );
    await assert.rejects(bq.publish(SAMPLE_URN, {}), /allow sqs:GetQueueUrl or set 'prefix'/);
  },
);

faultTest(
  "a throttled FIFO worker continues, and suggests high throughput unless KMS is the cause",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    proxy.next("ReceiveMessage", throttle, awsError(400, "KmsThrottled"));
    await bq.publish(SAMPLE_URN, {});
    const running = bq.handle(SAMPLE_URN, () => {}).run();
    await eventually(() => seen.of("handled").length === 1);
    await bq.stop();
    await running;
    const suggestsHighThroughput = seen.of("receiveFailed").map(({ error }) =>
      /FifoThroughputLimit/.test(error.message)
    );
    assert.deepEqual(suggestsHighThroughput, [true, false]);
  },
  { fifo: true },
);

faultTest(
  "a snapshot stops polling once it has all its messages, or after two empty polls in a row",
  async (fixture, proxy) => {
    const transport = await fixture.opened(fixture.makeWithOwnClient(proxy.options));
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }, {
      body: bytes(SAMPLE_BODY),
    }]);
    const snapshot = await transport.subscribe(fixture.queue, {
      snapshot: true,
      prefetch: 1,
      receiving: new AbortController().signal,
      lost() {},
    });
    const countAfterEmptyPolls = async (emptyPolls: number) => {
      proxy.next("ReceiveMessage", ...Array(emptyPolls).fill(() => Response.json({})));
      return (await snapshot.receive(1, 0)).length;
    };
    assert.deepEqual({
      afterOneEmptyPoll: await countAfterEmptyPolls(1),
      afterTwoEmptyPolls: await countAfterEmptyPolls(2),
      lastMessage: await countAfterEmptyPolls(0),
      afterLastMessage: await countAfterEmptyPolls(0),
    }, { afterOneEmptyPoll: 1, afterTwoEmptyPolls: 0, lastMessage: 1, afterLastMessage: 0 });
    // Three polls were empty and two had a message. The last receive did not poll.
    assert.equal(proxy.of("ReceiveMessage").length, 5);
  },
);

faultTest("a retry gives a client's middleware the unedited attributes", async (fixture, proxy) => {
  const client = bareClient(proxy.options.endpoint, { maxAttempts: 1 });
  fixture.onClose(() => client.destroy());
  client.middlewareStack.add((next) => (request) => {
    for (const { MessageAttributes: attributes } of Object(request.input).Entries ?? []) {
      attributes.email.StringValue = `hash(${attributes.email.StringValue})`;
      attributes.phone = {
        ...attributes.phone,
        StringValue: `hash(${attributes.phone.StringValue})`,
      };
    }
    return next(request);
  }, { step: "initialize" });
  const { bq } = fixture.client({}, fixture.make({ client, prefix: proxy.options.prefix }));

  proxy.next(SEND, throttle);
  await bq.publish(SAMPLE_URN, {}, { headers: { email: "a@example.com", phone: "555" } });

  assert.equal(proxy.of(SEND).length, 2);
  const { MessageAttributes = {} } = await fixture.take();
  assert.equal(MessageAttributes["email"]?.StringValue, "hash(a@example.com)");
  assert.equal(MessageAttributes["phone"]?.StringValue, "hash(555)");
});

faultTest("the error for a proxy's HTML page names its status", async (fixture, proxy) => {
  const { bq } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  proxy.next(SEND, () => new Response("<html>Forbidden</html>", { status: 403 }));
  await assert.rejects(bq.publish(SAMPLE_URN, {}), {
    code: "publish_failed",
    message: /: HTTP status 403, with a body that is not JSON; check the endpoint and any proxy$/,
  });
});
