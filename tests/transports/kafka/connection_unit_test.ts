/**
 * Tests how the Kafka transport connects, commits and publishes, with a fake client and clock. The
 * source is in `transports/kafka/`: `connection.ts`, `publisher.ts`, `options.ts`, `groups/` and
 * `tiers/reinjector.ts`.
 *
 * A _probe_ calls the client's `connect` after a failed request, to check whether any broker still
 * answers. A publish is _uncertain_ if it may have been stored. The _re-injector_ moves due records
 * from a retry topic, or _tier_, back to their queue.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { TransportEvent } from "@bq/core/transport";
import {
  type ConsumerEvents,
  kafka,
  type KafkaClient,
  type KafkaTransport,
  type PartitionOffset,
  RetryReinjector,
} from "@bq/kafka";
import { NoLeaderError, PartialWriteError } from "../../../transports/kafka/errors.ts";
import { resolveOptions } from "../../../transports/kafka/options.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const succeeds = (): Promise<void> => Promise.resolve();
const hangs = (): Promise<void> => new Promise(() => {});
const fails = (): Promise<void> => Promise.reject(new Error("no broker"));
const RECORD = { offset: 0n, key: null, value: new Uint8Array(), headers: [], timestampMs: 0 };
const MESSAGE = { body: new Uint8Array() };
const FORBIDDEN = Object.assign(new Error("forbidden"), { type: "GROUP_AUTHORIZATION_FAILED" });
const PARTITIONS = [0, 1, 2].map((partition) => ({ topic: "shop", partition }));

/**
 * Creates a transport on a fake client whose `send` always fails. `connects` scripts the first
 * calls to `connect`, and later calls succeed. `members` collects the callbacks of each consumer,
 * through which a test delivers records or reports a failure.
 */
function setUp({ connects = [] }: { connects?: readonly (() => Promise<void>)[] } = {}) {
  const remainingConnects = [...connects];
  const clock = fakeClock();
  const eventTypes: string[] = [];
  const members: ConsumerEvents[] = [];
  const commits: (readonly PartitionOffset[])[] = [];
  const client: KafkaClient = {
    connect: () => (remainingConnects.shift() ?? succeeds)(),
    send: fails,
    consumer({ events }) {
      members.push(events);
      return {
        start: () => Promise.resolve(void events.assigned("me", PARTITIONS)),
        commit: (offsets) => Promise.resolve(void commits.push(offsets)),
        stop: succeeds,
      };
    },
    partitions: (topics) =>
      Promise.resolve(new Map(topics.map((topic) => [topic, PARTITIONS.length]))),
    ranges: () => Promise.resolve([]),
    committed: () => Promise.resolve(new Map()),
    configs: () => Promise.resolve(new Map()),
    createTopics: succeeds,
    close: succeeds,
  };
  const transport = kafka({ client });
  const open = () =>
    transport.open(context({ clock, emit: ({ type }) => void eventTypes.push(type) }));
  const subscribe = () =>
    transport.subscribe("shop", {
      prefetch: 3,
      receiving: new AbortController().signal,
      lost: () => {},
    });
  return {
    client,
    transport,
    open,
    subscribe,
    clock,
    eventTypes,
    members,
    commits,
    remainingConnects,
  };
}

test("open() rejects after 25 s if the broker does not answer, and the next open() connects", async () => {
  const { transport, open, clock, eventTypes } = setUp({ connects: [hangs] });
  const failed = assert.rejects(open(), {
    fatal: false,
    message: "Cannot connect to Kafka: no answer within 25000 ms",
  });
  await clock.advance(0);
  await clock.advance(25_000);
  await failed;

  await open();
  assert.deepEqual(eventTypes, ["connected"]);
  await transport.close();
});

test("after a consumer fails, the connection is down until a reconnect succeeds", async () => {
  const { transport, open, subscribe, clock, eventTypes, members } = setUp({
    connects: [succeeds, fails, hangs],
  });
  await open();
  await subscribe();
  members[0]!.failed(new Error("the broker is gone"));

  // The first reconnect fails, the second times out after 25 s, and the third succeeds.
  await clock.advance(20_000);
  assert.deepEqual(eventTypes, ["connected", "disconnected"]);
  await clock.advance(10_000);
  assert.deepEqual(eventTypes, ["connected", "disconnected", "connected"]);
  await transport.close();
});

async function assertPublishIsUncertain(transport: KafkaTransport): Promise<void> {
  const outcomes = await transport.publish("shop", [MESSAGE, MESSAGE]);
  assert.deepEqual(outcomes.map(({ status }) => status), ["uncertain", "uncertain"]);
}

test("uncertain publishes do not emit 'disconnected' if the probes succeed", async () => {
  const { transport, open, clock, eventTypes } = setUp();
  await open();
  for (let n = 0; n < 3; n++) {
    await assertPublishIsUncertain(transport);
    await clock.advance(30_000);
  }
  assert.deepEqual(eventTypes, ["connected"]);
  await transport.close();
});

const FAILING_PROBES = [{ what: "fail", probe: fails }, { what: "hang", probe: hangs }];

for (const { what, probe } of FAILING_PROBES) {
  test(`uncertain publishes emit 'disconnected' and 'connected' once per outage if the probes ${what}`, async () => {
    const { client, transport, open, clock, eventTypes } = setUp();
    await open();
    for (let outage = 1; outage <= 2; outage++) {
      eventTypes.length = 0;
      client.connect = probe;
      for (let n = 0; n < 4; n++) {
        await assertPublishIsUncertain(transport);
        await clock.advance(10_000);
      }
      assert.deepEqual(eventTypes, ["disconnected"], `during outage ${outage}: [${eventTypes}]`);

      client.connect = succeeds;
      await clock.advance(60_000);
      assert.deepEqual(
        eventTypes,
        ["disconnected", "connected"],
        `after outage ${outage}: [${eventTypes}]`,
      );
    }
    await transport.close();
  });
}

test("a hanging probe from before a reconnect does not emit a second 'disconnected'", async () => {
  const { transport, open, subscribe, clock, eventTypes, members } = setUp({
    connects: [succeeds, hangs],
  });
  await open();
  await subscribe();

  // The publish starts the probe, and the consumer's failure causes the reconnect.
  await assertPublishIsUncertain(transport);
  members[0]!.failed(new Error("the broker is gone"));
  await clock.advance(60_000);
  assert.deepEqual(eventTypes, ["connected", "disconnected", "connected"]);
  await transport.close();
});

test("a failed probe emits 'disconnected', and close() stops the reconnecting", async () => {
  const { transport, open, clock, eventTypes, remainingConnects } = setUp({
    connects: [succeeds, fails, succeeds],
  });
  await open();
  await assertPublishIsUncertain(transport);
  await clock.advance(0);
  await transport.close();
  await clock.advance(10_000);
  assert.deepEqual(eventTypes, ["connected", "disconnected"]);
  assert.equal(remainingConnects.length, 1);
});

test("a worker's re-injector restarts with backoff after fatal errors", async () => {
  const { client, clock, members, commits } = setUp();
  const tier = { topic: "shop.retry.1", partition: 0 };
  const written: string[] = [];
  client.send = ([record]) => Promise.resolve(void written.push(record!.topic));
  const events: TransportEvent[] = [];
  const transport = kafka({ client, retryTiersMs: [1_000] });
  await transport.open(
    context({ clock, random: () => 0, emit: (event) => void events.push(event) }),
  );
  await transport.subscribe("shop", {
    prefetch: 1,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  await clock.advance(0);

  // The backoff starts at 100 ms and doubles. A `random` of 0 removes its jitter.
  for (const backOffMs of [100, 200, 400]) {
    const membersBefore: number = members.length;
    members.at(-1)!.failed(FORBIDDEN);
    await clock.advance(0);
    await clock.advance(backOffMs - 1);
    assert.equal(members.length, membersBefore, `restarted before ${backOffMs} ms`);
    await clock.advance(1);
    assert.equal(
      members.length,
      membersBefore + 1,
      `${members.length - membersBefore} restarts after ${backOffMs} ms`,
    );
  }

  // The restarted re-injector forwards a record after the tier's delay.
  members.at(-1)!.assigned("me", [tier]);
  members.at(-1)!.records(tier, [{ ...tier, ...RECORD }], 1n);
  await clock.advance(1_000);
  assert.deepEqual(written, ["shop"]);
  assert.deepEqual(commits, [[{ ...tier, offset: 1n }]]);
  const message =
    "Cannot serve the retry tiers: forbidden; retried and delayed messages are on hold";
  const warning = { type: "warning", code: "reinject", message };
  assert.deepEqual(events, [{ type: "connected" }, warning, warning, warning]);
  await transport.close();
});

test("run() of a standalone RetryReinjector rejects after a fatal error", async () => {
  const { client, clock, members } = setUp();
  const reinjector = new RetryReinjector({ client, clock, queues: ["shop"], retryTiersMs: [1] });
  const running = reinjector.run({ signal: new AbortController().signal });
  await clock.advance(0);
  members[0]!.failed(FORBIDDEN);
  await assert.rejects(running, { fatal: true });
});

for (
  const { afterMs, fatal } of [{ afterMs: 29_999, fatal: false }, { afterMs: 30_000, fatal: true }]
) {
  test(`access that is still denied after ${afterMs} ms is ${fatal ? "fatal" : "not fatal"}`, async () => {
    const { transport, open, subscribe, clock, members } = setUp();
    await open();
    const subscription = await subscribe();
    const denyAccess = async (): Promise<unknown> => {
      const isFatal = subscription.receive(1, 60_000).catch((error) => error.fatal);
      await clock.advance(0);
      members.at(-1)!.failed(FORBIDDEN);
      await clock.advance(0);
      return await isFatal;
    };
    await denyAccess();
    await clock.advance(20_000);
    await denyAccess();
    await clock.advance(afterMs - 20_000);
    assert.equal(await denyAccess(), fatal);
    await transport.close();
  });
}

test("after a successful join, a TLS failure is never fatal, and denied access is fatal only after 30 s", async () => {
  const { transport, open, subscribe, clock, members } = setUp();
  await open();
  const subscription = await subscribe();

  /** Fails the consumer, lets 20 s pass, and returns the `fatal` flag of the receive's error. */
  const failConsumerWith = async (error: Error) => {
    const received = subscription.receive(1, 60_000).then(() => undefined, ({ fatal }) => fatal);
    await clock.advance(0);
    members.at(-1)!.failed(error);
    await clock.advance(20_000);
    return await received;
  };
  const expired = Object.assign(new Error("certificate has expired"), { code: "CERT_HAS_EXPIRED" });
  const failures = [
    { what: "the first TLS failure", error: expired, fatal: false },
    { what: "a TLS failure after 20 s", error: expired, fatal: false },
    { what: "a TLS failure after 40 s", error: expired, fatal: false },
    { what: "the first denial", error: FORBIDDEN, fatal: false },
    { what: "a denial after 20 s", error: FORBIDDEN, fatal: false },
    { what: "a denial after 40 s", error: FORBIDDEN, fatal: true },
  ];
  for (const { what, error, fatal } of failures) {
    const isFatal: unknown = await failConsumerWith(error);
    assert.equal(isFatal, fatal, `${what} had fatal: ${isFatal}`);
  }
  await transport.close();
});

test("a failing commit emits a 'commitFailed' warning, and a later commit covers its records", async () => {
  const { client, transport, clock, members, commits } = setUp();
  const { consumer } = client;
  let commitsFail = true;
  client.consumer = (setup) => {
    const member = consumer(setup);
    return { ...member, commit: (offsets) => commitsFail ? fails() : member.commit(offsets) };
  };
  const warningCodes: string[] = [];
  const emit = (event: TransportEvent) => {
    if (event.type === "warning") warningCodes.push(event.code);
  };
  await transport.open(context({ clock, emit }));
  const { signal: receiving } = new AbortController();
  const options = { prefetch: 1, keepsOrder: true, receiving, lost: () => {} };
  const subscription = await transport.subscribe("shop", options);
  const partition = PARTITIONS[0]!;
  members[0]!.records(partition, [{ ...partition, ...RECORD }], 1n);
  const [delivery] = await subscription.receive(1, 1_000);
  assert.equal(
    await subscription.settle([{ delivery: delivery!, settlement: { kind: "ack" } }])[0],
    "settled",
  );
  await clock.advance(20_000);
  assert.ok(warningCodes.includes("commitFailed"), `the warnings were [${warningCodes}]`);
  assert.deepEqual(commits, []);

  commitsFail = false;
  await clock.advance(20_000);
  assert.deepEqual(commits, [[{ ...partition, offset: 1n }]]);
  await transport.close();
});

test("settle() sends one commit for a batch of acknowledgements before it returns", async () => {
  const { transport, open, subscribe, members, commits } = setUp();
  await open();
  const subscription = await subscribe();
  for (const partition of PARTITIONS) {
    members[0]!.records(partition, [{ ...partition, ...RECORD }], 1n);
  }
  const deliveries = await subscription.receive(3, 0);
  const results = subscription.settle(
    deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
  );
  assert.deepEqual(commits, [PARTITIONS.map((partition) => ({ ...partition, offset: 1n }))]);
  assert.deepEqual(await Promise.all(results), ["settled", "settled", "settled"]);
  await transport.close();
});

test("publish() sends batches of at most 900 KB, and close() waits for the unsent batches", async () => {
  const { client, transport, open, clock } = setUp();
  const batchSizes: number[] = [];
  client.send = ({ length }) => clock.sleep(100).then(() => void batchSizes.push(length));
  await open();
  const publishing = transport.publish("shop", Array(5).fill({ body: new Uint8Array(400_000) }));
  const closing = transport.close();
  await clock.advance(1_000);
  await closing;
  // Two bodies of 400 KB fit in a batch, but three do not.
  assert.deepEqual(batchSizes, [2, 2, 1]);
  assert.deepEqual((await publishing).map(({ status }) => status), Array(5).fill("confirmed"));
});

for (
  const { totalBytes, what, expected } of [
    { totalBytes: 900_000, what: "one batch", expected: [2] },
    { totalBytes: 900_001, what: "two batches", expected: [1, 1] },
  ]
) {
  test(`publish() sends two records that total ${totalBytes} bytes in ${what}`, async () => {
    const { client, transport, open } = setUp();
    const batchSizes: number[] = [];
    client.send = ({ length }) => {
      batchSizes.push(length);
      return succeeds();
    };
    await open();
    // A record counts as its body plus 80 bytes of protocol overhead.
    const messages = [400_000, totalBytes - 400_000].map((recordBytes) => ({
      body: new Uint8Array(recordBytes - 80),
    }));
    await transport.publish("shop", messages);
    assert.deepEqual(batchSizes, expected);
    await transport.close();
  });
}

test("publishes to a leaderless partition wait in order for up to 10 s, and do not block other keys", async () => {
  const { client, transport, open, clock } = setUp();
  const written: string[] = [];
  const blockedKey = 0;
  const otherKey = 1;
  let hasLeader = false;
  client.send = (records) => {
    const unwritten = records.filter(({ key }) => !hasLeader && key![0] === blockedKey);
    for (const record of records) {
      if (!unwritten.includes(record)) written.push(record.value!.join(""));
    }
    const cause = new NoLeaderError("write to", PARTITIONS[0]!);
    const error = new PartialWriteError(new Map(unwritten.map((record) => [record, cause])));
    return unwritten.length > 0 ? Promise.reject(error) : succeeds();
  };
  await open();
  const publish = async (key: number, n: number): Promise<string> => {
    const message = { key: Uint8Array.of(key), body: Uint8Array.of(key, n) };
    return (await transport.publish("shop", [message]))[0]!.status;
  };

  // The blocked write is retried every 500 ms. The leader returns between two retries, so the
  // second message with that key has a chance to overtake the first.
  const statuses = [publish(blockedKey, 1), publish(otherKey, 1)];
  await clock.advance(2_100);
  hasLeader = true;
  statuses.push(publish(blockedKey, 2), publish(otherKey, 2));
  await clock.advance(1_000);
  assert.deepEqual(written, [`${otherKey}1`, `${otherKey}2`, `${blockedKey}1`, `${blockedKey}2`]);
  assert.deepEqual(await Promise.all(statuses), Array(4).fill("confirmed"));

  // This time the leader does not return within the 10 s.
  hasLeader = false;
  const late = publish(blockedKey, 3);
  await clock.advance(10_500);
  assert.equal(await late, "failed");
  await transport.close();
});

/** Returns the TLS mistake for a URL query and client options, or `""` if there is none. */
function tlsMistakeOf(query: string, clientOptions: object): string {
  return resolveOptions({ url: `kafka://h${query}`, clientOptions }).tlsMistake ?? "";
}

for (const off of [undefined, null, false]) {
  test(`clientOptions.ssl of ${off} is a mistake if the URL asks for TLS`, () => {
    assert.match(tlsMistakeOf("?ssl=true", { ssl: off }), /would not use TLS/);
  });

  test(`clientOptions.ssl and tls of ${off} are no mistake if the URL does not ask for TLS`, () => {
    assert.equal(tlsMistakeOf("", { ssl: off, tls: off }), "");
  });
}

test("clientOptions.tls alone is a mistake, because it has no effect", () => {
  assert.match(tlsMistakeOf("", { tls: true }), /'clientOptions.tls' has no effect/);
});

test("a CA in clientOptions.tls is a mistake that points to clientOptions.ssl", () => {
  assert.match(tlsMistakeOf("?ssl=true", { tls: { ca: "pem" } }), /'clientOptions.ssl'/);
});

test("clientOptions.tls of true is no mistake if the URL already turns TLS on", () => {
  assert.equal(tlsMistakeOf("?ssl=true", { tls: true }), "");
});

test("a CA in clientOptions.ssl is no mistake", () => {
  assert.equal(tlsMistakeOf("?ssl=true", { ssl: { ca: "pem" } }), "");
});
