/**
 * Tests how `transports/rabbitmq/` handles the replies of RabbitMQ 4.3, which the tests do not
 * install. Each test runs on an older broker, and patches an amqplib connection to imitate 4.3.
 *
 * A _scrape_ reads the Prometheus metrics. A _suspect_ is a message that has been delivered so
 * often that it may be crashing workers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { planDrop, search } from "@bq/core/operations";
import amqp, { type Channel, type ChannelModel, type ConsumeMessage } from "amqplib";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { assertScrapeCost, scrape } from "../../fixtures/scrapes.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

type Receiver = (message: ConsumeMessage | null) => void;

/** Applies `patch` to each channel that `client.createChannel()` opens. */
function patchChannels(client: ChannelModel, patch: (channel: Channel) => void): void {
  const createChannel = client.createChannel.bind(client);
  client.createChannel = async () => {
    const channel = await createChannel();
    patch(channel);
    return channel;
  };
}

/** Registers a test that gets its own amqplib connection to patch. */
function it(name: string, work: (fixture: Fixture, client: ChannelModel) => Promise<void>): void {
  test(name, async () => {
    const client = await amqp.connect(broker().url, { noDelay: true });
    await withFixture(broker(), (fixture) => work(fixture, client)).finally(() => client.close());
  }, { ignore });
}

it(
  "x-acquired-count alone identifies a quorum queue, but does not make the message a suspect",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, { "x-queue-type": "quorum" });
    for (let n = 0; n < 10; n++) await admin.put(queue, SAMPLE_BODY);
    // Closing a channel with an unacknowledged message causes one redelivery.
    const otherChannel = await admin.channel();
    await eventually(async () => await otherChannel.get(queue) !== false);
    await otherChannel.close();
    let redeliveries = 0;
    patchChannels(client, (channel) => {
      const consume = channel.consume.bind(channel);
      channel.consume = (name, receive: Receiver) =>
        consume(name, (message) => {
          if (message?.fields.redelivered) {
            redeliveries++;
            const { "x-delivery-count": _, ...others } = message.properties.headers ?? {};
            // As a delivery count, 19 would be just below the default delivery limit of 20.
            message.properties.headers = { ...others, "x-acquired-count": 19 };
          }
          receive(message);
        });
    });
    const { bq, seen } = fixture.client(
      { concurrency: { max: 2, perKey: 1, key: () => "one" }, deadLetter: true },
      fixture.transport({ client }),
    );
    bq.handle(SAMPLE_URN, (_, { headers }) => assert.deepEqual(Object.keys(headers), []));
    const run = bq.run();
    await eventually(() => seen.of("handled").length === 10);
    await bq.stop();
    await run;

    assert.equal(redeliveries, 1);
    // The warning about key order shows that the worker has recognized a quorum queue.
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["promiseLimited"]);
    assert.equal(seen.of("warning")[0]!.exception, "rabbitmqQuorumOrder");
    assert.deepEqual(seen.of("failed"), []);
  },
);

it(
  "a worker continues after a consumer_timeout cancel, and distinguishes it from a deleted queue",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, { "x-queue-type": "quorum" });
    await admin.put(queue, SAMPLE_BODY);
    let simulateConsumerTimeout: () => Promise<void>;
    patchChannels(client, (channel) => {
      const consume = channel.consume.bind(channel);
      channel.consume = async (name, receive: Receiver) => {
        const reply = await consume(name, receive);
        simulateConsumerTimeout = () => channel.cancel(reply.consumerTag).then(() => receive(null));
        return reply;
      };
    });
    const { bq, seen } = fixture.client(
      { concurrency: 1, prefetch: 1 },
      fixture.transport({ client }),
    );
    let calls = 0;
    bq.handle(SAMPLE_URN, async (_, { signal }) => {
      calls++;
      if (calls === 1) await new Promise((resolve) => signal.addEventListener("abort", resolve));
    });
    const channelLostWarnings = (): string[] =>
      seen.of("warning").filter(({ code }) => code === "channelLost").map(({ message }) => message);
    const run = bq.run();
    await eventually(() => calls === 1);

    // The consumer is cancelled while the first attempt hangs.
    await simulateConsumerTimeout!();
    await seen.waitFor("leaseLost");
    await seen.waitFor("handled");
    assert.match(channelLostWarnings()[0]!, /'consumer_timeout' higher than .*'timeoutMs'/);
    assert.match(channelLostWarnings()[0]!, /plus the time that a message waits in the worker/);
    assert.doesNotMatch(channelLostWarnings()[0]!, /(?<!is being )deleted/);

    // Deleting the queue also cancels the consumer, but the warning gives a different cause.
    await admin.delete(queue);
    await eventually(() => assert.match(channelLostWarnings()[1]!, /the queue was deleted/));
    assert.doesNotMatch(channelLostWarnings()[1]!, /timeoutMs/);
    await bq.stop();
    await run;
  },
);

it(
  "without permission to check the queue, publish() succeeds but size() rejects",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue);
    const refusal = Object.assign(new Error("ACCESS_REFUSED - access to queue refused"), {
      code: 403,
    });
    patchChannels(client, (channel) => channel.checkQueue = () => Promise.reject(refusal));
    const { bq } = fixture.client({}, fixture.transport({ client }));
    await bq.publish(SAMPLE_URN, {});
    assert.equal(await admin.count(queue), 1);
    await assert.rejects(bq.size(queue), /ACCESS_REFUSED/);
  },
);

it(
  "a scrape skips delay queues, and does not recheck a missing dead-letter queue until it is used",
  async (fixture, client) => {
    const { queue } = fixture;
    let channels = 0;
    patchChannels(client, () => channels++);
    const { bq, seen } = fixture.client({}, fixture.transport({ client }));
    await assertScrapeCost(bq, queue, { count: () => channels, requests: 1 });
    await bq.publish(SAMPLE_URN, {}, { queue: `${queue}.dlq` });
    // `assertScrapeCost` has published 300 messages.
    assert.deepEqual(await scrape(bq, queue), { ready: 300, deadLettered: 1 });
    const warnings = seen.of("warning").map(({ code }) => code);
    assert.ok(warnings.includes("depthLimited"), `the warnings are [${warnings}]`);
  },
);

it(
  "a scrape and size() count ready messages for a user who may access only the work queue",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue);
    await admin.put(queue, SAMPLE_BODY);
    let refusals = 0;
    patchChannels(client, (channel) => {
      const check = channel.checkQueue.bind(channel);
      channel.checkQueue = (name) => {
        if (name === queue) return check(name);
        refusals++;
        return Promise.reject(Object.assign(new Error("ACCESS_REFUSED"), { code: 403 }));
      };
    });
    const { bq } = fixture.client({}, fixture.transport({ client }));
    for (let n = 0; n < 2; n++) assert.deepEqual(await scrape(bq, queue), { ready: 1 });
    // The refusal for the dead-letter queue is cached, so the second scrape does not ask again.
    assert.equal(refusals, 1);
    assert.deepEqual(await bq.size(queue, { gaps: true }), {
      ready: 1,
      delayed: 0,
      inFlight: 0,
      unknown: ["delayed", "inFlight"],
    });
  },
);

it(
  "handlerTimeoutOf() shortens a 30-minute timeout on RabbitMQ 4.3, but not on 4.2",
  async (fixture, client) => {
    const { transport } = await fixture.open({ client });
    const options = { prefetch: 1, receiving: new AbortController().signal, lost() {} };
    const subscription = await transport.subscribe(fixture.queue, options);
    // From 4.3 on, the default `consumer_timeout` of 30 minutes is exact. The handler must time out
    // 25 s earlier, which leaves time to settle its message.
    const cases = [{ version: "4.2.5", expectedMs: 1_800_000 }, {
      version: "4.3.6",
      expectedMs: 1_775_000,
    }];
    for (const { version, expectedMs } of cases) {
      client.connection.serverProperties.version = version;
      const timeoutMs = subscription.handlerTimeoutOf!(1_800_000);
      assert.equal(timeoutMs, expectedMs, `the timeout on ${version} is ${timeoutMs} ms`);
    }
    await subscription.close();
  },
);

it(
  "planDrop() drops the dead letter that repeated search() calls have shown first",
  async (fixture, client) => {
    const { admin } = fixture;
    const queue = `${fixture.queue}.dlq`;
    await admin.declare(queue, { "x-queue-type": "quorum" });
    patchChannels(client, (channel) => {
      const get = channel.get.bind(channel);
      channel.get = async (name) => {
        const message = await get(name);
        if (message && message.fields.redelivered) {
          const { "x-delivery-count": count, ...others } = message.properties.headers ?? {};
          message.properties.headers = { "x-acquired-count": count, ...others };
        }
        return message;
      };
    });
    const { bq } = fixture.client({ deadLetter: true }, fixture.transport({ client }));
    for (let n = 0; n < 6; n++) await bq.publish(SAMPLE_URN, { n }, { queue });
    // Waits until the queue has `ready` messages, then returns the ids of the first `max`.
    const peekIds = async ({ max, ready }: { max: number; ready: number }): Promise<unknown[]> => {
      await eventually(async () => await admin.count(queue) === ready);
      return await Array.fromAsync(search(bq, queue, { max, receive: true }), ({ id }) => id);
    };
    const [first, ...others] = await peekIds({ max: 3, ready: 6 });
    assert.deepEqual(await peekIds({ max: 1, ready: 6 }), [first]);
    assert.deepEqual(await peekIds({ max: 1, ready: 6 }), [first]);

    await eventually(async () => await admin.count(queue) === 6);
    await (await planDrop(bq, queue, { max: 1, receive: true })).apply();
    assert.deepEqual(await peekIds({ max: 2, ready: 5 }), others);
  },
);
