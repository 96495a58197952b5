/**
 * The supervised connection of Kafka and the commit of a settle batch, on a fake clock with a scripted client.
 *
 * @module
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { type ConsumerEvents, kafka, type KafkaClient, type PartitionOffset } from "@bq/kafka";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";

const done = (): Promise<void> => Promise.resolve();
const silent = (): Promise<void> => new Promise(() => {});
const refused = (): Promise<void> => Promise.reject(new Error("no broker"));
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
  return { transport, open, subscribe, clock, states, members, commits, dials };
}

test("a silent broker ends open() after the dial time-out, and the next open() works", async () => {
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

test("an unanswered publish marks the connection as lost, and close() ends the probes", async () => {
  const { transport, open, clock, states, dials } = scriptedTransport(done, done);
  await open();
  const [outcome] = await transport.publish("shop", [{ body: new Uint8Array() }]);
  assert.equal(outcome?.status, "uncertain");
  await transport.close();
  await clock.advance(10_000);
  assert.deepEqual(states, ["connected", "disconnected"]);
  assert.equal(dials.length, 1);
});

test("the acknowledgements of a batch are one commit, sent before settle() returns", async () => {
  const { transport, open, subscribe, members, commits } = scriptedTransport();
  await open();
  const subscription = await subscribe();
  const record = { offset: 0n, key: null, value: new Uint8Array(), headers: [], timestampMs: 0 };
  for (const place of PLACES) members[0]!.records(place, [{ ...place, ...record }], 1n);
  const deliveries = await subscription.receive(3, 0);
  const results = subscription.settle(
    deliveries.map((delivery) => ({ delivery, settlement: { kind: "ack" } })),
  );
  assert.deepEqual(commits, [PLACES.map((place) => ({ ...place, offset: 1n }))]);
  assert.deepEqual(await Promise.all(results), ["settled", "settled", "settled"]);
  await transport.close();
});
