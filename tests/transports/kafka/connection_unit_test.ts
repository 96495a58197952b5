/**
 * The supervised connection of Kafka, the restart of the re-injector and the batching of requests, on a
 * fake clock with a scripted client.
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

const done = (): Promise<void> => Promise.resolve();
const silent = (): Promise<void> => new Promise(() => {});
const refused = (): Promise<void> => Promise.reject(new Error("no broker"));
const RECORD = { offset: 0n, key: null, value: new Uint8Array(), headers: [], timestampMs: 0 };
const MESSAGE = { body: new Uint8Array() };
const FORBIDDEN = Object.assign(new Error("forbidden"), { type: "GROUP_AUTHORIZATION_FAILED" });
const PLACES = [0, 1, 2].map((partition) => ({ topic: "shop", partition }));

/** A transport whose dials end as listed; later ones succeed. */
function scriptedTransport(...dials: (() => Promise<void>)[]) {
  const clock = fakeClock();
  const states: string[] = [];
  const members: ConsumerEvents[] = [];
  const commits: (readonly PartitionOffset[])[] = [];
  const client: KafkaClient = {
    connect: () => (dials.shift() ?? done)(),
    send: refused,
    consumer({ events }) {
      members.push(events);
      return {
        start: () => Promise.resolve(void events.assigned("me", PLACES)),
        commit: (offsets) => Promise.resolve(void commits.push(offsets)),
        stop: done,
      };
    },
    partitions: (topics) => Promise.resolve(new Map(topics.map((topic) => [topic, PLACES.length]))),
    ranges: () => Promise.resolve([]),
    committed: () => Promise.resolve(new Map()),
    configs: () => Promise.resolve(new Map()),
    createTopics: done,
    close: done,
  };
  const transport = kafka({ client });
  const open = () => transport.open(context({ clock, emit: ({ type }) => void states.push(type) }));
  const subscribe = () =>
    transport.subscribe("shop", {
      prefetch: 3,
      receiving: new AbortController().signal,
      lost: () => {},
    });
  return { client, transport, open, subscribe, clock, states, members, commits, dials };
}

test("a silent broker ends open() after the dial timeout, and the next open() works", async () => {
  const { transport, open, clock, states } = scriptedTransport(silent);
  const failed = assert.rejects(open(), {
    fatal: false,
    message: "Cannot connect to Kafka: no answer within 25000 ms",
  });
  await clock.advance(0);
  await clock.advance(25_000);
  await failed;
  await open();
  assert.deepEqual(states, ["connected"]);
  await transport.close();
});

test("after a consumer fails, the connection is down until a probe gets an answer", async () => {
  const { transport, open, subscribe, clock, states, members } = scriptedTransport(
    done,
    refused,
    silent,
  );
  await open();
  await subscribe();
  members[0]!.failed(new Error("the broker is gone"));
  await clock.advance(20_000);
  assert.deepEqual(states, ["connected", "disconnected"]);
  await clock.advance(10_000);
  assert.deepEqual(states, ["connected", "disconnected", "connected"]);
  await transport.close();
});

async function publishUncertain(transport: KafkaTransport): Promise<void> {
  const outcomes = await transport.publish("shop", [MESSAGE, MESSAGE]);
  assert.deepEqual(outcomes.map(({ status }) => status), ["uncertain", "uncertain"]);
}

test("uncertain publishes emit no event while a broker answers", async () => {
  const { transport, open, clock, states } = scriptedTransport();
  await open();
  for (let n = 0; n < 3; n++) {
    await publishUncertain(transport);
    await clock.advance(30_000);
  }
  assert.deepEqual(states, ["connected"]);
  await transport.close();
});

for (const probe of [refused, silent]) {
  test(`uncertain publishes emit one pair of events for each outage: ${probe.name}`, async () => {
    const { client, transport, open, clock, states } = scriptedTransport();
    await open();
    for (let outage = 0; outage < 2; outage++) {
      states.length = 0;
      client.connect = probe;
      for (let n = 0; n < 4; n++) {
        await publishUncertain(transport);
        await clock.advance(10_000);
      }
      assert.deepEqual(states, ["disconnected"]);
      client.connect = done;
      await clock.advance(60_000);
      assert.deepEqual(states, ["disconnected", "connected"]);
    }
    await transport.close();
  });
}

test("a probe from before a reconnect does not report a second loss", async () => {
  const { transport, open, subscribe, clock, states, members } = scriptedTransport(done, silent);
  await open();
  await subscribe();
  await publishUncertain(transport);
  members[0]!.failed(new Error("the broker is gone"));
  await clock.advance(60_000);
  assert.deepEqual(states, ["connected", "disconnected", "connected"]);
  await transport.close();
});

test("an unanswered publish and probe mark the connection as lost, and close() ends the probes", async () => {
  const { transport, open, clock, states, dials } = scriptedTransport(done, refused, done);
  await open();
  await publishUncertain(transport);
  await clock.advance(0);
  await transport.close();
  await clock.advance(10_000);
  assert.deepEqual(states, ["connected", "disconnected"]);
  assert.equal(dials.length, 1);
});

test("the re-injector of a worker restarts with backoff after fatal errors", async () => {
  const { client, clock, members, commits } = scriptedTransport();
  const tier = { topic: "shop.retry.1", partition: 0 };
  const written: string[] = [];
  client.send = ([record]) => Promise.resolve(void written.push(record!.topic));
  const events: TransportEvent[] = [];
  const transport = kafka({ client, retryTiersMs: [1_000] });
  await transport.open(context({ clock, random: () => 0, emit: (one) => void events.push(one) }));
  await transport.subscribe("shop", {
    prefetch: 1,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  await clock.advance(0);
  for (const backOffMs of [100, 200, 400]) {
    const { length } = members;
    members.at(-1)!.failed(FORBIDDEN);
    await clock.advance(0);
    await clock.advance(backOffMs - 1);
    assert.equal(members.length, length);
    await clock.advance(1);
    assert.equal(members.length, length + 1);
  }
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

test("a re-injector of its own rejects with a fatal error", async () => {
  const { client, clock, members } = scriptedTransport();
  const reinjector = new RetryReinjector({ client, clock, queues: ["shop"], retryTiersMs: [1] });
  const running = reinjector.run({ signal: new AbortController().signal });
  await clock.advance(0);
  members[0]!.failed(FORBIDDEN);
  await assert.rejects(running, { fatal: true });
});

test("a cluster that has accepted the worker may refuse it for 30 s, and fail TLS for any time", async () => {
  const { transport, open, subscribe, clock, members } = scriptedTransport();
  await open();
  const subscription = await subscribe();
  const isFatal = async (error: Error) => {
    const received = subscription.receive(1, 60_000).then(() => undefined, ({ fatal }) => fatal);
    await clock.advance(0);
    members.at(-1)!.failed(error);
    await clock.advance(20_000);
    return await received;
  };
  const expired = Object.assign(new Error("certificate has expired"), { code: "CERT_HAS_EXPIRED" });
  const fatal = [];
  for (const error of [expired, expired, expired, FORBIDDEN, FORBIDDEN, FORBIDDEN]) {
    fatal.push(await isFatal(error));
  }
  assert.deepEqual(fatal, [false, false, false, false, false, true]);
  await transport.close();
});

test("a commit that fails is a warning, and a later one covers its records", async () => {
  const { client, transport, clock, members, commits } = scriptedTransport();
  const { consumer } = client;
  let refuses = true;
  client.consumer = (setup) => {
    const member = consumer(setup);
    return { ...member, commit: (offsets) => refuses ? refused() : member.commit(offsets) };
  };
  const codes: string[] = [];
  const emit = (event: TransportEvent) => void (event.type === "warning" && codes.push(event.code));
  await transport.open(context({ clock, emit }));
  const { signal: receiving } = new AbortController();
  const options = { prefetch: 1, keepsOrder: true, receiving, lost: () => {} };
  const subscription = await transport.subscribe("shop", options);
  const place = PLACES[0]!;
  members[0]!.records(place, [{ ...place, ...RECORD }], 1n);
  const [delivery] = await subscription.receive(1, 1_000);
  assert.equal(
    await subscription.settle([{ delivery: delivery!, settlement: { kind: "ack" } }])[0],
    "settled",
  );
  await clock.advance(20_000);
  assert.deepEqual([codes.includes("commitFailed"), commits], [true, []]);
  refuses = false;
  await clock.advance(20_000);
  assert.deepEqual(commits, [[{ ...place, offset: 1n }]]);
  await transport.close();
});

test("the acknowledgements of a batch are one commit, sent before settle() returns", async () => {
  const { transport, open, subscribe, members, commits } = scriptedTransport();
  await open();
  const subscription = await subscribe();
  for (const place of PLACES) members[0]!.records(place, [{ ...place, ...RECORD }], 1n);
  const deliveries = await subscription.receive(3, 0);
  const results = subscription.settle(
    deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
  );
  assert.deepEqual(commits, [PLACES.map((place) => ({ ...place, offset: 1n }))]);
  assert.deepEqual(await Promise.all(results), ["settled", "settled", "settled"]);
  await transport.close();
});

test("a batch has at most 900 KB, and close() waits for the batches that are not sent yet", async () => {
  const { client, transport, open, clock } = scriptedTransport();
  const sizes: number[] = [];
  client.send = ({ length }) => clock.sleep(100).then(() => void sizes.push(length));
  await open();
  const publishing = transport.publish("shop", Array(5).fill({ body: new Uint8Array(400_000) }));
  const closing = transport.close();
  await clock.advance(1_000);
  await closing;
  assert.deepEqual(sizes, [2, 2, 1]);
  assert.deepEqual((await publishing).map(({ status }) => status), Array(5).fill("confirmed"));
});

test("a key without a leader keeps its order, and holds up no other key", async () => {
  const { client, transport, open, clock } = scriptedTransport();
  const written: string[] = [];
  let isLed = false;
  client.send = (records) => {
    const left = records.filter(({ key }) => !isLed && key![0] === 0);
    for (const record of records) if (!left.includes(record)) written.push(record.value!.join(""));
    const cause = new NoLeaderError("write to", PLACES[0]!);
    const error = new PartialWriteError(new Map(left.map((record) => [record, cause])));
    return left.length > 0 ? Promise.reject(error) : done();
  };
  await open();
  const publish = async (key: number, n: number): Promise<string> => {
    const message = { key: Uint8Array.of(key), body: Uint8Array.of(key, n) };
    return (await transport.publish("shop", [message]))[0]!.status;
  };
  const statuses = [publish(0, 1), publish(1, 1)];
  await clock.advance(2_100);
  isLed = true;
  statuses.push(publish(0, 2), publish(1, 2));
  await clock.advance(1_000);
  assert.deepEqual(written, ["11", "12", "01", "02"]);
  assert.deepEqual(await Promise.all(statuses), Array(4).fill("confirmed"));
  isLed = false;
  const late = publish(0, 3);
  await clock.advance(10_500);
  assert.equal(await late, "failed");
  await transport.close();
});

test("a request for TLS that has no effect gets a warning", () => {
  const warningOf = (query: string, clientOptions: object): string =>
    resolveOptions({ url: `kafka://h${query}`, clientOptions }).tlsWarning ?? "";
  for (const off of [undefined, null, false]) {
    assert.match(warningOf("?ssl=true", { ssl: off }), /does not use TLS/);
    assert.equal(warningOf("", { ssl: off, tls: off }), "");
  }
  assert.match(warningOf("", { tls: true }), /'clientOptions.tls' has no effect/);
  assert.match(warningOf("?ssl=true", { tls: { ca: "pem" } }), /'clientOptions.ssl'/);
  assert.equal(warningOf("?ssl=true", { tls: true }), "");
  assert.equal(warningOf("?ssl=true", { ssl: { ca: "pem" } }), "");
});
