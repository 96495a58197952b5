/**
 * The answers of RabbitMQ 4.3, which the tests do not install. A real broker does the work, and the channels of a
 * given client change its answers.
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

/** Changes each channel that a client opens. */
function changeChannels(client: ChannelModel, change: (channel: Channel) => void): void {
  const createChannel = client.createChannel.bind(client);
  client.createChannel = async () => {
    const channel = await createChannel();
    change(channel);
    return channel;
  };
}

function it(name: string, work: (fixture: Fixture, client: ChannelModel) => Promise<void>): void {
  test(name, async () => {
    const client = await amqp.connect(broker().url, { noDelay: true });
    await withFixture(broker(), (fixture) => work(fixture, client)).finally(() => client.close());
  }, { ignore });
}

it(
  "a quorum queue that sets only x-acquired-count after a nack is known by it, and makes no suspect",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, { "x-queue-type": "quorum" });
    for (let n = 0; n < 10; n++) await admin.put(queue, SAMPLE_BODY);
    const other = await admin.channel();
    await eventually(async () => await other.get(queue) !== false);
    await other.close();
    let redeliveries = 0;
    changeChannels(client, (channel) => {
      const consume = channel.consume.bind(channel);
      channel.consume = (name, receive: Receiver) =>
        consume(name, (message) => {
          if (message?.fields.redelivered) {
            redeliveries++;
            const { "x-delivery-count": _, ...others } = message.properties.headers ?? {};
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
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["promiseLimited"]);
    assert.equal(seen.of("warning")[0]!.exception, "rabbitmqQuorumOrder");
    assert.deepEqual(seen.of("failed"), []);
  },
);

it(
  "a cancel at the consumer's timeout is told from a deleted queue, and work goes on",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue, { "x-queue-type": "quorum" });
    await admin.put(queue, SAMPLE_BODY);
    let timeOut: () => Promise<void>;
    changeChannels(client, (channel) => {
      const consume = channel.consume.bind(channel);
      channel.consume = async (name, receive: Receiver) => {
        const reply = await consume(name, receive);
        timeOut = () => channel.cancel(reply.consumerTag).then(() => receive(null));
        return reply;
      };
    });
    const { bq, seen } = fixture.client(
      { concurrency: 1, prefetch: 1 },
      fixture.transport({ client }),
    );
    let calls = 0;
    bq.handle(SAMPLE_URN, async (_, { signal }) => {
      if (++calls === 1) await new Promise((end) => signal.addEventListener("abort", end));
    });
    const reasons = (): string[] =>
      seen.of("warning").filter(({ code }) => code === "channelLost").map(({ message }) => message);
    const run = bq.run();
    await eventually(() => calls === 1);
    await timeOut!();
    await seen.waitFor("leaseLost");
    await seen.waitFor("handled");
    assert.match(reasons()[0]!, /'consumer_timeout' higher than .*'timeoutMs'/);
    assert.doesNotMatch(reasons()[0]!, /(?<!is being )deleted/);
    await admin.delete(queue);
    await eventually(() => assert.match(reasons()[1]!, /the queue was deleted/));
    assert.doesNotMatch(reasons()[1]!, /timeoutMs/);
    await bq.stop();
    await run;
  },
);

it(
  "a publisher that may not ask about its queue publishes, and its count fails",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue);
    const refusal = Object.assign(new Error("ACCESS_REFUSED - access to queue refused"), {
      code: 403,
    });
    changeChannels(client, (channel) => channel.checkQueue = () => Promise.reject(refusal));
    const { bq } = fixture.client({}, fixture.transport({ client }));
    await bq.publish(SAMPLE_URN, {});
    assert.equal(await admin.count(queue), 1);
    await assert.rejects(bq.size(queue), /ACCESS_REFUSED/);
  },
);

it(
  "a scrape asks for no delay queue, and not again for a missing queue until it is used",
  async (fixture, client) => {
    const { queue } = fixture;
    let channels = 0;
    changeChannels(client, () => channels++);
    const { bq, seen } = fixture.client({}, fixture.transport({ client }));
    await assertScrapeCost(bq, queue, { count: () => channels, requests: 1 });
    await bq.publish(SAMPLE_URN, {}, { queue: `${queue}.dlq` });
    assert.deepEqual(await scrape(bq, queue), { ready: 300, deadLettered: 1 });
    assert.ok(seen.of("warning").some(({ code }) => code === "depthLimited"));
  },
);

it(
  "a scrape and size() count for a user with a permission on the queue alone",
  async (fixture, client) => {
    const { admin, queue } = fixture;
    await admin.declare(queue);
    await admin.put(queue, SAMPLE_BODY);
    let refusals = 0;
    changeChannels(client, (channel) => {
      const check = channel.checkQueue.bind(channel);
      channel.checkQueue = (name) => {
        if (name === queue) return check(name);
        refusals++;
        return Promise.reject(Object.assign(new Error("ACCESS_REFUSED"), { code: 403 }));
      };
    });
    const { bq } = fixture.client({}, fixture.transport({ client }));
    for (let n = 0; n < 2; n++) assert.deepEqual(await scrape(bq, queue), { ready: 1 });
    assert.equal(refusals, 1);
    assert.deepEqual(await bq.size(queue, { gaps: true }), {
      ready: 1,
      delayed: 0,
      inFlight: 0,
      unknown: ["delayed", "inFlight"],
    });
  },
);

it("a subscription shortens a handler's limit by the broker's version", async (fixture, client) => {
  const { transport } = await fixture.open({ client });
  const options = { prefetch: 1, receiving: new AbortController().signal, lost() {} };
  const subscription = await transport.subscribe(fixture.queue, options);
  for (const [version, limitMs] of [["4.2.5", 1_800_000], ["4.3.6", 1_775_000]] as const) {
    client.connection.serverProperties.version = version;
    assert.equal(subscription.handlerTimeoutOf!(1_800_000), limitMs);
  }
  await subscription.close();
});

it("a drop takes the dead letter that repeated looks have shown", async (fixture, client) => {
  const { admin } = fixture;
  const queue = `${fixture.queue}.dlq`;
  await admin.declare(queue, { "x-queue-type": "quorum" });
  changeChannels(client, (channel) => {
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
  const look = async (max: number, length: number): Promise<unknown[]> => {
    await eventually(async () => await admin.count(queue) === length);
    return await Array.fromAsync(search(bq, queue, { max, receive: true }), ({ id }) => id);
  };
  const [first, ...others] = await look(3, 6);
  assert.deepEqual([...await look(1, 6), ...await look(1, 6)], [first, first]);
  await eventually(async () => await admin.count(queue) === 6);
  await (await planDrop(bq, queue, { max: 1, receive: true })).apply();
  assert.deepEqual(await look(2, 5), others);
});
