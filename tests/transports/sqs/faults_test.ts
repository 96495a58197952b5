/**
 * Injects the errors of AWS between the transport and ElasticMQ.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { fakeClock, settleOne } from "@bq/core/testing";
import { systemClock, type TransportEvent } from "@bq/core/transport";
import { sqsFetch } from "@bq/sqs/fetch";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { latch } from "../../fixtures/client.ts";
import { eventually } from "../../fixtures/harness.ts";
import { awsError, type Fault, type FaultProxy, faultTests, refuseFirst } from "./fault_proxy.ts";
import type { Fixture } from "./fixture.ts";
import { CREDENTIALS } from "./harness.ts";

const faultTest = await faultTests();

const SEND = "SendMessageBatch";
const CHANGE = "ChangeMessageVisibilityBatch";
const throttle = awsError(400, "RequestThrottled");
const deny = awsError(403, "AccessDenied");
const unavailable: Fault = () => new Response("<html>busy</html>", { status: 503 });
const garble: Fault = ({ forward }) => forward().then(() => new Response("<html>"));

for (const by of ["sqs()", "sqsFetch()"]) {
  const make = (fixture: Fixture, proxy: FaultProxy, credentials = () => CREDENTIALS) => {
    const options = { url: "sqs://us-east-1", ...proxy.options, credentials };
    return by === "sqs()" ? fixture.makeWithOwnClient(options) : sqsFetch(options);
  };

  faultTest(
    `${by} retries throttling, 5xx and transient entries, and reports others`,
    async (fixture, proxy) => {
      const transport = await fixture.opened(make(fixture, proxy));
      const publish = async () =>
        (await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }, {
          body: bytes(SAMPLE_BODY),
        }])).map((
          { status },
        ) => status);
      proxy.next(SEND, throttle, unavailable, refuseFirst("InternalError", false));
      assert.deepEqual(await publish(), ["confirmed", "confirmed"]);
      proxy.next(SEND, refuseFirst("InvalidMessageContents", true));
      assert.deepEqual(await publish(), ["failed", "confirmed"]);
      assert.deepEqual(proxy.of(SEND).map(({ input }) => input.Entries.length), [2, 2, 2, 1, 2]);
      assert.deepEqual(await fixture.peer.count(fixture.queue), [3, 0, 0]);
    },
  );

  faultTest(`${by} names the cause of a failed publish`, async (fixture, proxy) => {
    const { bq } = fixture.clientOn(make(fixture, proxy));
    const cases: [Fault[], string, RegExp][] = [
      [[awsError(403, "ExpiredTokenException")], "connection", /session token .* has expired/],
      [[awsError(403, "InvalidClientTokenId")], "connection", /check the access key/],
      [[throttle, deny], "connection", /lack the permission sqs:SendMessage/],
      [[() => new Response("", { status: 404 })], "publish_failed", /^Cannot publish/],
      [[() => new Response("", { status: 301 })], "publish_failed", /^Cannot publish/],
      [[unavailable, deny], "publish_uncertain", /lack the permission/],
      [[garble], "publish_uncertain", /^Cannot confirm/],
    ];
    for (const [faults, code, message] of cases) {
      proxy.next(SEND, ...faults);
      await assert.rejects(bq.publish(SAMPLE_URN, {}), { code, message });
    }
    assert.deepEqual(await fixture.peer.count(fixture.queue), [1, 0, 0]);
  });

  faultTest(
    `${by} repeats a FIFO publish without an answer, and SQS keeps one copy`,
    async (fixture, proxy) => {
      proxy.next(SEND, garble);
      await fixture.clientOn(make(fixture, proxy)).bq.publish(SAMPLE_URN, {});
      assert.equal(proxy.of(SEND).length, 2);
      assert.deepEqual(await fixture.peer.count(fixture.queue), [1, 0, 0]);
    },
    { fifo: true },
  );

  faultTest(
    `${by} sends nothing of a FIFO group behind a message that failed`,
    async (fixture, proxy) => {
      const transport = await fixture.opened(make(fixture, proxy));
      const keys = [..."abbbbbbbbb", ..."ab"];
      proxy.next(SEND, refuseFirst("InvalidMessageContents", true));
      const outcomes = await transport.publish(
        fixture.queue,
        keys.map((key, n) => ({ body: bytes(`${n}`), key })),
      );
      const statuses = outcomes.map(({ status }) => status);
      assert.deepEqual(statuses, keys.map((key) => key === "a" ? "failed" : "confirmed"));
      assert.match(`${Object(outcomes[10]).error}`, /InvalidMessageContents/);
      assert.deepEqual(await fixture.peer.count(fixture.queue), [10, 0, 0]);
    },
    { fifo: true },
  );

  faultTest(
    `${by} signs with rotated credentials, also after their function failed`,
    async (fixture, proxy) => {
      let [accessKeyId, failures] = ["", 0];
      const { bq } = fixture.clientOn(make(fixture, proxy, () => {
        if (failures-- > 0) throw new Error("the vault is down");
        return { accessKeyId, secretAccessKey: "secret", sessionToken: `token-${accessKeyId}` };
      }));
      for (accessKeyId of ["first", "second"]) {
        failures = 1;
        await bq.publish(SAMPLE_URN, {});
        const { headers } = proxy.of(SEND).at(-1)!;
        assert.match(headers.get("authorization")!, new RegExp(`Credential=${accessKeyId}/`));
        assert.equal(headers.get("x-amz-security-token"), `token-${accessKeyId}`);
      }
    },
  );
}

faultTest("a key is rotated under load, and no message is lost", async (fixture, proxy) => {
  let accessKeyId = "first";
  const credentials = () => ({ accessKeyId, secretAccessKey: "secret" });
  const transport = fixture.makeWithOwnClient({ ...proxy.options, credentials, waitTimeMs: 1_000 });
  const { bq, seen } = fixture.client({ concurrency: 10 }, transport);
  const handled = new Set<unknown>();
  const running = bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n)).run();
  const signs = (action: string): boolean =>
    proxy.of(action).some(({ headers }) =>
      headers.get("authorization")!.includes(`=${accessKeyId}/`)
    );
  let published = 0;
  for (accessKeyId of ["first", "second", "third"]) {
    await eventually(async () => {
      await Promise.all(
        Array.from({ length: 20 }, () => bq.publish(SAMPLE_URN, { n: published++ })),
      );
      return [SEND, "ReceiveMessage", "DeleteMessageBatch"].every(signs);
    });
  }
  await eventually(() => handled.size === published);
  await bq.stop();
  await running;
  assert.deepEqual(await fixture.peer.count(fixture.queue), [0, 0, 0]);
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
    // A repeated poll leaves at once, so it would arrive before these requests are answered.
    for (let n = 0; n < 3; n++) {
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    }
    assert.equal(proxy.of("ReceiveMessage").length, 1);
  },
);

faultTest(
  "a worker returns the message that its last poll receives after the stop",
  async (fixture, proxy) => {
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    proxy.next("ReceiveMessage", async () => {
      void bq.stop();
      await fixture.peer.send(fixture.queue, SAMPLE_BODY);
      return undefined;
    });
    await bq.handle(SAMPLE_URN, () => {}).run();
    assert.deepEqual([seen.of("handled"), await fixture.peer.count(fixture.queue)], [[], [
      1,
      0,
      0,
    ]]);
    assert.equal((await fixture.take()).Attributes?.["ApproximateReceiveCount"], "2");
  },
);

faultTest(
  "a worker needs no permission to list or inspect, and reports a denied delete",
  async (fixture, proxy) => {
    for (const action of ["ListQueues", "GetQueueAttributes", "DeleteMessageBatch"]) {
      proxy.next(
        action,
        deny,
      );
    }
    await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
    await bq.handle(SAMPLE_URN, () => {}).consume({ maxMessages: 1 });
    assert.match(seen.of("settleFailed")[0]!.error.message, /permission sqs:DeleteMessage/);
    assert.deepEqual(await fixture.peer.count(fixture.queue), [0, 0, 1], "Contract: S20");
  },
);

faultTest("an expired receipt affects only its own entry", async (fixture, proxy) => {
  const subscription = await fixture.subscribe(
    await fixture.transport(fixture.makeWithOwnClient(proxy.options)),
  );
  for (let n = 0; n < 4; n++) await fixture.peer.send(fixture.queue, SAMPLE_BODY);
  const [a, b, c, d] = await subscription.receive(4, 5_000);
  proxy.next(
    "DeleteMessageBatch",
    refuseFirst("InvalidParameterValue", true, "The receipt handle has expired."),
  );
  const acks = [a!, b!].map((delivery) => settleOne(subscription, delivery, { kind: "ack" }));
  assert.deepEqual(await Promise.all(acks), ["expired", "settled"]);
  proxy.next(CHANGE, refuseFirst("MessageNotInflight", true));
  const ends = await Promise.all([subscription.extend!(c!), subscription.extend!(d!)]);
  assert.deepEqual([ends[0], typeof ends[1], proxy.of(CHANGE).length], [null, "number", 1]);
});

faultTest("a retry does not overtake a throttled extension", async (fixture, proxy) => {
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
  assert.deepEqual(await fixture.peer.count(fixture.queue), [1, 0, 0]);
});

// Contract: S22.
faultTest(
  "the transport warns of dropped headers, a missing count, a cut delay and a failed return",
  async (fixture, proxy) => {
    const codes: string[] = [];
    const emit = (event: TransportEvent) => event.type === "warning" && codes.push(event.code);
    const transport = await fixture.transport(fixture.makeWithOwnClient(proxy.options), { emit });
    const message = { body: bytes(SAMPLE_BODY), headers: { "no name": "1" } };
    await transport.publish(fixture.queue, [message, message]);
    const subscription = await fixture.subscribe(transport);
    proxy.next(
      "ReceiveMessage",
      ({ forward }) => forward({ MessageSystemAttributeNames: ["SentTimestamp"] }),
    );
    const [first] = await subscription.receive(2, 5_000);
    await settleOne(subscription, first!, { kind: "release", delayMs: 43_200_000 });
    proxy.next(CHANGE, deny);
    await subscription.close();
    assert.deepEqual(codes, ["headersDropped", "noReceiveCount", "delayCut", "notGivenBack"]);
  },
);

faultTest(
  "a denied receive that worked before is fatal after two minutes",
  async (fixture, proxy) => {
    const clock = fakeClock();
    const subscription = await fixture.subscribe(
      await fixture.transport(fixture.makeWithOwnClient(proxy.options), { clock }),
    );
    const denied = async (fatal: boolean): Promise<void> => {
      proxy.next("ReceiveMessage", deny);
      await assert.rejects(subscription.receive(1, 0), {
        fatal,
        message: /permission sqs:ReceiveMessage/,
      });
    };
    await denied(true);
    await subscription.receive(1, 0);
    await denied(false);
    await clock.advance(119_999);
    await denied(false);
    await clock.advance(1);
    await denied(true);
    await subscription.receive(1, 0);
    await denied(false);
  },
);

faultTest(
  "a publish that ends during a backoff is failed, and names the throttling",
  async (fixture, proxy) => {
    const deadline = new AbortController();
    // The transport draws the jitter when its backoff begins.
    const random = (): number => (deadline.abort(), 0);
    const transport = await fixture.transport(fixture.makeWithOwnClient(proxy.options), { random });
    proxy.next(SEND, throttle);
    const [outcome] = await transport.publish(
      fixture.queue,
      [{ body: bytes(SAMPLE_BODY) }],
      deadline,
    );
    assert.ok(outcome?.status === "failed");
    assert.match(outcome.error.message, /RequestThrottled/);
  },
);

faultTest("a request without an answer does not block the next one", async (fixture, proxy) => {
  const transport = await fixture.opened(fixture.makeWithOwnClient(proxy.options));
  const publish = async () =>
    (await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]))[0]!.status;
  const { promise, resolve } = Promise.withResolvers<undefined>();
  proxy.next(SEND, () => promise);
  const first = publish();
  await eventually(() => proxy.of(SEND).length === 1);
  const second = await publish();
  resolve(undefined);
  assert.deepEqual([await first, second], ["confirmed", "confirmed"]);
});

for (const [waitMs, waitTimeMs] of [[0, 20_000], [100, 20_000], [0, 0]] as const) {
  faultTest(
    `consume({ waitMs: ${waitMs} }) does not end at an empty short poll, with waitTimeMs ${waitTimeMs}`,
    async (fixture, proxy) => {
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
    const hide = awsError(400, "QueueDoesNotExist");
    proxy.fault = (request) => {
      const { QueueName, QueueUrl } = request.input as { QueueName?: string; QueueUrl?: string };
      if (
        !(QueueName ?? QueueUrl)?.endsWith(fixture.dead) || request.action === SEND
      ) return undefined;
      return (request.action === "GetQueueUrl" ? hide : deny)(request);
    };
    const { bq, seen } = fixture.client(
      { maxAttempts: 1, deadLetter: true },
      fixture.makeWithOwnClient({ endpoint }),
    );
    for (let n = 0; n < 2; n++) await fixture.peer.send(fixture.queue, SAMPLE_BODY);
    bq.handle(SAMPLE_URN, () => Promise.reject(new Error("fails")));
    await bq.consume({ maxMessages: 2, waitMs: 10_000 });
    assert.deepEqual({
      dead: await fixture.peer.count(fixture.dead),
      lookUps: proxy.of("GetQueueUrl").length,
      warnings: seen.of("warning").filter(({ code }) => code === "noDeadLetterQueue"),
    }, { dead: [2, 0, 0], lookUps: 2, warnings: [] });
    await assert.rejects(bq.publish(SAMPLE_URN, {}, { queue: "missing" }), /does not exist/);
  },
);

faultTest("a refused lookup in an unknown account names its cures", async (fixture, proxy) => {
  proxy.next("GetQueueUrl", awsError(400, "QueueDoesNotExist"));
  const { bq } = fixture.client(
    {},
    fixture.makeWithOwnClient({ endpoint: proxy.options.endpoint }),
  );
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /allow sqs:GetQueueUrl or set 'prefix'/);
});

faultTest("a throttled FIFO worker names high throughput, and goes on", async (fixture, proxy) => {
  const { bq, seen } = fixture.client({}, fixture.makeWithOwnClient(proxy.options));
  proxy.next("ReceiveMessage", throttle, awsError(400, "KmsThrottled"));
  await bq.publish(SAMPLE_URN, {});
  const running = bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => seen.of("handled").length === 1);
  await bq.stop();
  await running;
  const named = seen.of("receiveFailed").map(({ error }) =>
    /FifoThroughputLimit/.test(error.message)
  );
  assert.deepEqual(named, [true, false]);
}, { fifo: true });

faultTest(
  "a snapshot ends at its count, or at the second empty poll in a row",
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
    const receiveAfter = async (emptyPolls: number) => {
      proxy.next("ReceiveMessage", ...Array(emptyPolls).fill(() => Response.json({})));
      return (await snapshot.receive(1, 0)).length;
    };
    assert.deepEqual({
      afterOne: await receiveAfter(1),
      afterTwo: await receiveAfter(2),
      last: await receiveAfter(0),
      atCount: await receiveAfter(0),
      polls: proxy.of("ReceiveMessage").length,
    }, { afterOne: 1, afterTwo: 0, last: 1, atCount: 0, polls: 5 });
  },
);
