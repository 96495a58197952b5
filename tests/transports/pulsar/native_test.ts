/**
 * The way through a ready client of `pulsar-client`, on a stand-in with the same surface: the package is
 * a native addon, which does not install everywhere.
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import {
  pulsar,
  type PulsarClient,
  type PulsarClientConsumer,
  type PulsarClientMessage,
} from "@bq/pulsar";
import { recorder } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { B0, U } from "../../contract/vectors.ts";

interface Stored {
  readonly data: Uint8Array;
  readonly properties: { readonly [name: string]: string };
  readonly key: string;
  readonly dueMs: number;
  redeliveries: number;
}

/** What the client does, in memory: topics, each with one subscription. */
class StandIn implements PulsarClient {
  readonly topics: Map<string, Stored[]> = new Map();
  readonly acknowledged: Stored[] = [];
  /** Errors of the next sends to a topic. */
  readonly failing: Map<string, string> = new Map();
  subscribed = 0;
  closed = 0;

  stored(topic: string): Stored[] {
    const found = this.topics.get(topic) ?? [];
    this.topics.set(topic, found);
    return found;
  }

  getPartitionsForTopic(topic: string): Promise<readonly string[]> {
    return Promise.resolve([topic]);
  }

  createProducer({ topic }: { readonly topic: string }): ReturnType<
    PulsarClient["createProducer"]
  > {
    return Promise.resolve({
      send: ({ data, properties = {}, partitionKey = "", deliverAfter = 0 }) => {
        const error = this.failing.get(topic);
        if (error !== undefined) return Promise.reject(new Error(error));
        const dueMs = Date.now() + deliverAfter;
        this.stored(topic).push({ data, properties, key: partitionKey, dueMs, redeliveries: 0 });
        return Promise.resolve({});
      },
      close: () => Promise.resolve(),
    });
  }

  subscribe({ topic }: { readonly topic: string }): Promise<PulsarClientConsumer> {
    this.subscribed++;
    const out = new Map<PulsarClientMessage, Stored>();
    let closed = false;
    const take = (): PulsarClientMessage | undefined => {
      const waiting = this.stored(topic);
      const at = waiting.findIndex(({ dueMs }) => dueMs <= Date.now());
      const one = at < 0 ? undefined : waiting.splice(at, 1)[0];
      if (one === undefined) return undefined;
      const message: PulsarClientMessage = {
        getData: () => one.data,
        getProperties: () => one.properties,
        getPartitionKey: () => one.key,
        getRedeliveryCount: () => one.redeliveries,
        getPublishTimestamp: () => one.dueMs,
      };
      out.set(message, one);
      return message;
    };
    return Promise.resolve({
      async receive(timeoutMs = 1_000) {
        for (const endMs = Date.now() + timeoutMs; Date.now() < endMs && !closed;) {
          const message = take();
          if (message !== undefined) return message;
          await new Promise((resolve) => setTimeout(resolve, 5));
        }
        throw new Error(closed ? "Failed to receive message: AlreadyClosed" : "TimeOut");
      },
      acknowledge: (message) => {
        this.acknowledged.push(out.get(message)!);
        out.delete(message);
        return Promise.resolve();
      },
      negativeAcknowledge: (message) => {
        const one = out.get(message)!;
        one.redeliveries++;
        out.delete(message);
        this.stored(topic).push(one);
      },
      close: () => {
        closed = true;
        this.closed++;
        this.stored(topic).unshift(...out.values());
        out.clear();
        return Promise.resolve();
      },
    });
  }
}

const TOPIC = "persistent://public/default/orders";
const DEAD = `${TOPIC}.dlq`;

test("over a native client: publish, retries with the same rules, and the record", async () => {
  const client = new StandIn();
  const seen = recorder();
  const bq = new BabelQueue(pulsar({ client }), {
    queue: "orders",
    deadLetter: true,
    maxAttempts: 2,
    retry: { baseMs: 50 },
    onEvent: seen,
  });
  const attempts: number[] = [];
  bq.handle(U, (_, { attempt }) => {
    attempts.push(attempt);
    throw new Error("fails");
  });
  await bq.publish(U, { id: 7 }, { key: "k", headers: { tenant: "7" } });
  const [first] = client.stored(TOPIC);
  assert.equal(first!.key, "k");
  assert.equal(first!.properties["bq-job"], U);
  assert.equal(first!.properties["bq-attempts"], "0");
  const run = bq.run();
  await seen.waitFor("deadLettered");
  await eventually(() => client.acknowledged.length === 2);
  await bq.close();
  await run;
  assert.deepEqual(attempts, [1, 2]);
  const [record] = client.stored(DEAD);
  assert.equal(record!.key, "k");
  assert.equal(record!.properties["bq-attempts"], "2");
  assert.equal(record!.properties["tenant"], "7");
  assert.equal(client.stored(TOPIC).length, 0);
});

test("over a native client: a record that cannot be written gives the message back", async () => {
  const client = new StandIn();
  const seen = recorder();
  const bq = new BabelQueue(pulsar({ client }), {
    queue: "orders",
    deadLetter: true,
    maxAttempts: 1,
    onEvent: seen,
  });
  bq.handle(U, () => {
    throw new Error("fails");
  });
  client.failing.set(DEAD, "Failed to send message: TopicTerminated");
  await bq.publish(U, {});
  const run = bq.run();
  await seen.waitFor("writeFailed");
  client.failing.clear();
  await seen.waitFor("deadLettered");
  await bq.close();
  await run;
  assert.equal(client.stored(DEAD).length, 1);
});

test("over a native client: a send that timed out is uncertain, one that was refused has failed", async () => {
  const client = new StandIn();
  const bq = new BabelQueue(pulsar({ client }), { queue: "orders", onEvent: () => {} });
  client.failing.set(TOPIC, "Failed to send message: TimeOut");
  await assert.rejects(bq.publish(U, {}), { code: "publish_uncertain" });
  client.failing.set(TOPIC, "Failed to send message: TopicTerminated");
  await assert.rejects(bq.publish(U, {}), { code: "publish_failed" });
  await bq.close();
});

test("over a native client: what was not settled goes back with the consumer, and the client stays", async () => {
  const client = new StandIn();
  const transport = pulsar({ client });
  const bq = new BabelQueue(transport, { queue: "orders", onEvent: () => {} });
  await bq.publishRaw("orders", bytes(B0));
  const { signal } = new AbortController();
  const subscription = await transport.subscribe("orders", {
    prefetch: 1,
    receiving: signal,
    lost: () => {},
  });
  const [delivery] = await subscription.receive(1, 2_000);
  assert.equal(delivery?.route, U);
  await bq.close();
  assert.equal(client.stored(TOPIC).length, 1);
  assert.equal(client.closed, client.subscribed);
});

test("a native client is checked, and stands beside no address", () => {
  const client = new StandIn();
  assert.throws(() => pulsar({ client: {} as PulsarClient }), { code: "invalid_option" });
  assert.throws(() => pulsar({ client, url: "ws://h:1" }), /beside 'client'/);
  assert.throws(() => pulsar("pulsar://h:6650"), /option 'client' takes/);
});
