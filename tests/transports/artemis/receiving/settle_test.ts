/**
 * Tests how a subscription requests and settles messages (`transports/artemis/subscription.ts` and
 * `receiving/receiver.ts`).
 *
 * A subscription receives on an AMQP _link_. The broker sends one message for each unit of _credit_
 * that the link gives it. `DLA` is the broker's own dead-letter address.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import type { Delivery, Settlement } from "@bq/core/transport";
import { Receiver } from "../../../../transports/artemis/receiving/receiver.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN, sampleBodyWith } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../fixture.ts";

// One test counts the messages in `DLA`, so this file needs a broker of its own.
const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Returns the sample envelope with `{ n }` as its data. */
const numberedBody = (n: number): string => sampleBodyWith({ data: `"data":{"n":${n}}` });
const numberOf = (body: string): number => JSON.parse(body).data.n;

brokerTest(
  "adjacent deliveries settled in one event-loop turn each get their own outcome",
  async (fixture) => {
    const transport = await fixture.transport();
    const count = 24;
    const messages = Array.from({ length: count }, (_, n) => ({ body: bytes(numberedBody(n)) }));
    await transport.publish(fixture.queue, messages);
    const subscription = await fixture.subscribe(transport);
    const deliveries: Delivery[] = [];
    while (deliveries.length < count) deliveries.push(...await subscription.receive(count, 10_000));

    const settlements: Settlement[] = [
      { kind: "ack" },
      { kind: "retry", body: bytes(SAMPLE_BODY), attempts: 1, delayMs: 0 },
      { kind: "return" },
      { kind: "ack" },
      { kind: "ack" },
      { kind: "return" },
      { kind: "retry", body: bytes(SAMPLE_BODY), attempts: 1, delayMs: 0 },
    ];
    const settlementOf = (n: number): Settlement => settlements[n % settlements.length]!;
    await Promise.all(
      deliveries.map((delivery, n) => settleOne(subscription, delivery, settlementOf(n))),
    );
    await subscription.close();

    // Every message that was not acknowledged is requeued, and only a retry raises its count.
    const numbers = [...Array(count).keys()];
    const requeued = numbers.filter((n) => settlementOf(n).kind !== "ack");
    const found = await fixture.peer.receive(fixture.queue, requeued.length);
    const counts = found.map((message) => ({
      n: numberOf(nativeText(message)),
      deliveryCount: message.delivery_count ?? 0,
    }));
    const expected = requeued.map((n) => ({
      n,
      deliveryCount: settlementOf(n).kind === "retry" ? 1 : 0,
    }));
    assert.deepEqual(counts.sort((a, b) => a.n - b.n), expected);
    await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 0));
  },
);

brokerTest(
  "one unsettled delivery does not block the 9,000 messages after it",
  async (fixture) => {
    const transport = await fixture.transport();
    // A session buffers only 8,192 deliveries, counted from its oldest unsettled delivery.
    const count = 9_000;
    const subscription = await fixture.subscribe(transport);
    await transport.publish(fixture.queue, [{ body: bytes(numberedBody(0)) }]);
    const [unsettled] = await subscription.receive(1, 10_000);
    for (let n = 0; n < count; n += 1_000) {
      const messages = Array.from({ length: 1_000 }, () => ({ body: bytes(SAMPLE_BODY) }));
      await transport.publish(fixture.queue, messages);
      for (let receivedCount = 0; receivedCount < messages.length;) {
        const batch = await subscription.receive(200, 10_000);
        assert.ok(batch.length > 0, `receiving stalled after ${n + receivedCount} messages`);
        await Promise.all(
          batch.map((message) => settleOne(subscription, message, { kind: "ack" })),
        );
        receivedCount += batch.length;
      }
    }
    assert.equal(await settleOne(subscription, unsettled!, { kind: "ack" }), "settled");
    await eventually(async () => {
      assert.deepEqual(await transport.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 0 });
    });
  },
);

// Contract: X18.
brokerTest(
  "close() requeues unsettled messages without raising their delivery count",
  async (fixture) => {
    const transport = await fixture.transport();
    const bodies = [1, 2].map(numberedBody);
    await transport.publish(fixture.queue, bodies.map((body) => ({ body: bytes(body) })));
    const subscription = await fixture.subscribe(transport);
    const deliveries: Delivery[] = [];
    while (deliveries.length < bodies.length) {
      deliveries.push(
        ...await subscription.receive(2, 10_000),
      );
    }
    // The first message stays unsettled until the link closes. `close()` releases the second.
    assert.equal(await settleOne(subscription, deliveries[0]!, { kind: "leave" }), "settled");
    await subscription.close();
    const requeued = await fixture.peer.receive(fixture.queue, bodies.length);
    assert.deepEqual(requeued.map(nativeText).sort(), bodies);
    assert.deepEqual(requeued.map((message) => message.delivery_count ?? 0), [0, 0]);
  },
);

// The broker counts only some of the deliveries that it requeues itself, so counts are not checked.
for (const what of ["session", "connection"] as const) {
  brokerTest(
    `if the broker closes the ${what}, an unsettled delivery is reported as lost and is redelivered`,
    async (fixture) => {
      const events: string[] = [];
      const transport = await fixture.transport({}, { emit: ({ type }) => events.push(type) });
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
      const lost: Delivery[] = [];
      const subscription = await fixture.subscribe(transport, (delivery) => lost.push(delivery));
      const [delivery] = await subscription.receive(1, 10_000);
      const pendingReceive = subscription.receive(1, 600_000).then(
        () => "receive() resolved",
        (error) => error.message,
      );

      await fixture.cutConsumer(what);
      await eventually(() => lost.length === 1);
      assert.equal(lost[0], delivery);
      assert.match(await pendingReceive, /Cannot receive from/);
      assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "expired");

      const [redelivery] = await eventually(() => subscription.receive(1, 10_000));
      assert.equal(await settleOne(subscription, redelivery!, { kind: "ack" }), "settled");
      const reconnectEvents = what === "session" ? [] : ["disconnected", "connected"];
      assert.deepEqual(events, ["connected", ...reconnectEvents]);
    },
  );
}

brokerTest("aborting the receiving signal cancels the link's unused credit", async (fixture) => {
  const transport = await fixture.transport();
  const receiving = new AbortController();
  const subscription = await transport.subscribe(fixture.queue, {
    prefetch: 10,
    receiving: receiving.signal,
    lost: () => {},
  });
  const pendingReceive = subscription.receive(10, 600_000);
  receiving.abort();
  assert.deepEqual(await pendingReceive, []);

  // The subscription is still open, but a new message must stay available to other consumers.
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  await eventually(async () => {
    assert.deepEqual(await transport.size(fixture.queue), { ready: 1, delayed: 0, inFlight: 0 });
  });
  await subscription.close();
});

brokerTest(
  "'deadLetterNatively' moves a message to the broker's dead-letter address",
  async (fixture) => {
    const transport = await fixture.transport();
    const before = (await transport.size("DLA")).ready;
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 10_000);
    const settlement = { kind: "deadLetterNatively", reason: "why" } as const;
    assert.equal(await settleOne(subscription, delivery!, settlement), "settled");
    await eventually(async () => assert.equal((await transport.size("DLA")).ready, before + 1));
  },
);

brokerTest(
  "a worker requests only as many messages as it has free handler slots",
  async (fixture) => {
    const { bq } = fixture.client();
    const release = Promise.withResolvers<void>();
    let started = 0;
    bq.handle(SAMPLE_URN, async () => {
      started++;
      await release.promise;
    });
    const transport = await fixture.transport();
    await transport.publish(
      fixture.queue,
      Array.from({ length: 20 }, () => ({ body: bytes(SAMPLE_BODY) })),
    );
    const running = bq.run({ concurrency: 7 });
    await eventually(() => started === 7);
    assert.deepEqual(await transport.size(fixture.queue), { ready: 13, delayed: 0, inFlight: 7 });
    release.resolve();
    await eventually(() => started === 20);
    await bq.close();
    await running;
  },
);

brokerTest(
  "a free handler slot gets a new message while all other handlers are busy",
  async (fixture) => {
    const transport = await fixture.transport();
    const { bq } = fixture.client({ pollTimeoutMs: 600_000 });
    const release = Promise.withResolvers<void>();
    let started = 0;
    bq.handle(SAMPLE_URN, async () => {
      started++;
      await release.promise;
    });
    const running = bq.run({ concurrency: 9 });
    // These batches add up to the nine slots.
    for (const count of [1, 3, 1, 2, 1, 1]) {
      const before = started;
      await transport.publish(
        fixture.queue,
        Array.from({ length: count }, () => ({ body: bytes(SAMPLE_BODY) })),
      );
      await eventually(() => started === before + count);
    }
    assert.equal(started, 9);
    release.resolve();
    await bq.close();
    await running;
  },
);

brokerTest(
  "a small receive() gets messages even if a concurrent larger one uses up the credit",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(
      fixture.queue,
      Array.from({ length: 10 }, () => ({ body: bytes(SAMPLE_BODY) })),
    );
    const subscription = await fixture.subscribe(transport);
    const largeReceive = subscription.receive(8, 30_000);
    const smallReceive = subscription.receive(2, 30_000);
    assert.ok((await largeReceive).length > 0, "receive(8) returned no messages");
    assert.ok((await smallReceive).length > 0, "receive(2) returned no messages");
    await subscription.close();
  },
);

for (const prefetch of [undefined, 5]) {
  brokerTest(
    `with prefetch ${prefetch ?? "unset"}, a busy worker has ${
      prefetch ?? 1
    } in flight, and stop() uses up no attempts`,
    async (fixture) => {
      const { bq } = fixture.client({ deadLetter: true, ...(prefetch && { prefetch }) });
      for (let n = 0; n < 10; n++) await bq.publish(SAMPLE_URN, { n });
      const busy = Promise.withResolvers<void>();
      bq.handle(SAMPLE_URN, () => busy.promise);
      const running = bq.run();
      await eventually(async () => (await bq.size()).inFlight === (prefetch ?? 1));
      const stopped = bq.stop();
      // Keep the handler busy until the prefetched messages are requeued, or they would still run.
      await eventually(async () => (await bq.size()).inFlight === 1);
      busy.resolve();
      await Promise.all([stopped, running]);

      // One of the 10 messages was handled. The other nine are still on their first attempt.
      const nextWorker = fixture.client({ deadLetter: true }).bq;
      const attempts: number[] = [];
      nextWorker.handle(SAMPLE_URN, (_, ctx) => void attempts.push(ctx.attempt));
      await nextWorker.consume({ maxMessages: 9 });
      assert.deepEqual(attempts, Array(9).fill(1));
    },
  );
}

brokerTest(
  "after receiving stops, a returned message is requeued only once the link has no credit",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }, {
      body: bytes(SAMPLE_BODY),
    }]);
    const stop = new AbortController();
    const options = { prefetch: 50, receiving: stop.signal, lost: () => {} };
    const subscription = await transport.subscribe(fixture.queue, options);
    const deliveries: Delivery[] = [];
    while (deliveries.length < 2) deliveries.push(...await subscription.receive(50, 10_000));

    // Record the link's credit at each settlement. With credit left, Artemis would assign the
    // requeued message to this link again.
    const creditAtSettlement: number[] = [];
    const { settle } = Receiver.prototype;
    Receiver.prototype.settle = function (...args) {
      creditAtSettlement.push(this.credit);
      settle.apply(this, args);
    };
    try {
      stop.abort();
      assert.equal(await settleOne(subscription, deliveries[1]!, { kind: "return" }), "settled");
    } finally {
      Receiver.prototype.settle = settle;
    }
    assert.deepEqual(creditAtSettlement, [0]);
    assert.equal((await fixture.peer.receive(fixture.queue, 1)).length, 1);
    await subscription.close();
  },
);
