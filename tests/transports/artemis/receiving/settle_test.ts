/**
 * Settlement of deliveries: many outcomes in one turn, one that stays long, and lost ones.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import type { Delivery, Settlement } from "@bq/core/transport";
import { Receiver } from "../../../../transports/artemis/receiving/receiver.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN, sampleBodyWith } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../fixture.ts";

// A test counts what is in the broker's one DLA, so no other file may use it.
const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** The canonical body whose `data` holds that number. */
const numbered = (n: number): string => sampleBodyWith({ data: `"data":{"n":${n}}` });
const numberOf = (body: string): number => JSON.parse(body).data.n;

live("neighbours that are settled in one turn each get their own outcome", async (fixture) => {
  const transport = await fixture.transport();
  const count = 24;
  const messages = Array.from({ length: count }, (_, n) => ({ body: bytes(numbered(n)) }));
  await transport.publish(fixture.queue, messages);
  const subscription = await fixture.subscribe(transport);
  const taken: Delivery[] = [];
  while (taken.length < count) taken.push(...await subscription.receive(count, 10_000));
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
  await Promise.all(taken.map((delivery, n) => settleOne(subscription, delivery, settlementOf(n))));
  await subscription.close();
  const numbers = [...Array(count).keys()];
  const back = numbers.filter((n) => settlementOf(n).kind !== "ack");
  const found = await fixture.peer.receive(fixture.queue, back.length);
  const counts = found.map((one) => [numberOf(nativeText(one)), one.delivery_count ?? 0]);
  const wanted = back.map((n) => [n, settlementOf(n).kind === "retry" ? 1 : 0]);
  assert.deepEqual(counts.sort(([a], [b]) => a! - b!), wanted);
  await eventually(async () => assert.equal((await transport.size(fixture.queue)).ready, 0));
});

live(
  "one message that stays with its handler blocks none of the thousands behind it",
  async (fixture) => {
    const transport = await fixture.transport();
    const count = 9_000;
    const subscription = await fixture.subscribe(transport);
    await transport.publish(fixture.queue, [{ body: bytes(numbered(0)) }]);
    const [slow] = await subscription.receive(1, 10_000);
    for (let n = 0; n < count; n += 1_000) {
      const messages = Array.from({ length: 1_000 }, () => ({ body: bytes(SAMPLE_BODY) }));
      await transport.publish(fixture.queue, messages);
      for (let came = 0; came < messages.length;) {
        const some = await subscription.receive(200, 10_000);
        assert.ok(some.length > 0, `nothing came after ${n + came}`);
        await Promise.all(some.map((one) => settleOne(subscription, one, { kind: "ack" })));
        came += some.length;
      }
    }
    assert.equal(await settleOne(subscription, slow!, { kind: "ack" }), "settled");
    await eventually(async () => {
      assert.deepEqual(await transport.size(fixture.queue), { ready: 0, delayed: 0, inFlight: 0 });
    });
  },
);

// Contract: X18.
live("an unsettled message comes again when its link closes, uncounted", async (fixture) => {
  const transport = await fixture.transport();
  const bodies = [1, 2].map(numbered);
  await transport.publish(fixture.queue, bodies.map((body) => ({ body: bytes(body) })));
  const subscription = await fixture.subscribe(transport);
  const taken: Delivery[] = [];
  while (taken.length < bodies.length) taken.push(...await subscription.receive(2, 10_000));
  // The one is not settled; the other is released at the end.
  assert.equal(await settleOne(subscription, taken[0]!, { kind: "leave" }), "settled");
  await subscription.close();
  const back = await fixture.peer.receive(fixture.queue, bodies.length);
  assert.deepEqual(back.map(nativeText).sort(), bodies);
  assert.deepEqual(back.map((message) => message.delivery_count ?? 0), [0, 0]);
});

// The broker counts some of what it takes back by itself, so that nothing is said of counts here.
for (const what of ["session", "connection"] as const) {
  live(
    `a delivery that was unsettled when the broker ended the ${what} is lost, and comes again`,
    async (fixture) => {
      const events: string[] = [];
      const transport = await fixture.transport({}, { emit: ({ type }) => events.push(type) });
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
      const lost: [Delivery, Error][] = [];
      const subscription = await fixture.subscribe(transport, (...one) => lost.push(one));
      const [delivery] = await subscription.receive(1, 10_000);
      const waiting = subscription.receive(1, 600_000).then(() => "came", (error) => error.message);
      await fixture.cutConsumer(what);
      await eventually(() => lost.length === 1);
      assert.equal(lost[0]![0], delivery);
      assert.match(await waiting, /Cannot receive from/);
      assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "expired");
      const [again] = await eventually(() => subscription.receive(1, 10_000));
      assert.equal(await settleOne(subscription, again!, { kind: "ack" }), "settled");
      const wanted = what === "session" ? [] : ["disconnected", "connected"];
      assert.deepEqual(events, ["connected", ...wanted]);
    },
  );
}

live("credit that was not used is taken back at the end of receiving", async (fixture) => {
  const transport = await fixture.transport();
  const receiving = new AbortController();
  const subscription = await transport.subscribe(fixture.queue, {
    prefetch: 10,
    receiving: receiving.signal,
    lost: () => {},
  });
  const waiting = subscription.receive(10, 600_000);
  receiving.abort();
  assert.deepEqual(await waiting, []);
  // The subscription is open still; what comes now is for another consumer.
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  await eventually(async () => {
    assert.deepEqual(await transport.size(fixture.queue), { ready: 1, delayed: 0, inFlight: 0 });
  });
  await subscription.close();
});

live("a message that the worker gives to the broker's own place is in the DLA", async (fixture) => {
  const transport = await fixture.transport();
  const before = (await transport.size("DLA")).ready;
  await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  const subscription = await fixture.subscribe(transport);
  const [delivery] = await subscription.receive(1, 10_000);
  const settlement = { kind: "deadLetterNatively", reason: "why" } as const;
  assert.equal(await settleOne(subscription, delivery!, settlement), "settled");
  await eventually(async () => (await transport.size("DLA")).ready === before + 1);
});

live(
  "the queue is asked for as many messages as handlers are free, and no more",
  async (fixture) => {
    const { bq } = fixture.client();
    const release = Promise.withResolvers<void>();
    let begun = 0;
    bq.handle(SAMPLE_URN, async () => {
      begun++;
      await release.promise;
    });
    const transport = await fixture.transport();
    await transport.publish(
      fixture.queue,
      Array.from({ length: 20 }, () => ({ body: bytes(SAMPLE_BODY) })),
    );
    const run = bq.run({ concurrency: 7 });
    await eventually(() => begun === 7);
    assert.deepEqual(await transport.size(fixture.queue), { ready: 13, delayed: 0, inFlight: 7 });
    release.resolve();
    await eventually(() => begun === 20);
    await bq.close();
    await run;
  },
);

live("a slot that is free gets its message though all other handlers stay", async (fixture) => {
  const transport = await fixture.transport();
  const { bq } = fixture.client({ pollTimeoutMs: 600_000 });
  const release = Promise.withResolvers<void>();
  let begun = 0;
  bq.handle(SAMPLE_URN, async () => {
    begun++;
    await release.promise;
  });
  const run = bq.run({ concurrency: 9 });
  for (const count of [1, 3, 1, 2, 1, 1]) {
    const before = begun;
    await transport.publish(
      fixture.queue,
      Array.from({ length: count }, () => ({ body: bytes(SAMPLE_BODY) })),
    );
    await eventually(() => begun === before + count);
  }
  assert.equal(begun, 9);
  release.resolve();
  await bq.close();
  await run;
});

live(
  "a receive that waits for little gets it when others have used up the credit",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(
      fixture.queue,
      Array.from({ length: 10 }, () => ({ body: bytes(SAMPLE_BODY) })),
    );
    const subscription = await fixture.subscribe(transport);
    const [many, few] = [subscription.receive(8, 30_000), subscription.receive(2, 30_000)];
    assert.ok((await many).length > 0);
    assert.ok((await few).length > 0);
    await subscription.close();
  },
);

for (const prefetch of [undefined, 5]) {
  live(
    `a busy handler with the prefetch ${prefetch} holds that many, and a stop counts none`,
    async (fixture) => {
      const { bq } = fixture.client({ deadLetter: true, ...(prefetch && { prefetch }) });
      for (let n = 0; n < 10; n++) await bq.publish(SAMPLE_URN, { n });
      const busy = Promise.withResolvers<void>();
      bq.handle(SAMPLE_URN, () => busy.promise);
      const run = bq.run();
      await eventually(async () => (await bq.size()).inFlight === (prefetch ?? 1));
      const stopped = bq.stop();
      // A stop would still run what waits, if the handler ended at once.
      await eventually(async () => (await bq.size()).inFlight === 1);
      busy.resolve();
      await Promise.all([stopped, run]);
      const other = fixture.client({ deadLetter: true }).bq;
      const attempts: number[] = [];
      other.handle(SAMPLE_URN, (_, ctx) => void attempts.push(ctx.attempt));
      await other.consume({ maxMessages: 9 });
      assert.deepEqual(attempts, Array(9).fill(1));
    },
  );
}

live("a stopped link requeues its messages only when it has no credit left", async (fixture) => {
  const transport = await fixture.transport();
  await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }, {
    body: bytes(SAMPLE_BODY),
  }]);
  const stop = new AbortController();
  const options = { prefetch: 50, receiving: stop.signal, lost: () => {} };
  const subscription = await transport.subscribe(fixture.queue, options);
  const taken: Delivery[] = [];
  while (taken.length < 2) taken.push(...await subscription.receive(50, 10_000));
  const credits: number[] = [];
  const { settle } = Receiver.prototype;
  Receiver.prototype.settle = function (...args) {
    credits.push(this.credit);
    settle.apply(this, args);
  };
  try {
    stop.abort();
    assert.equal(await settleOne(subscription, taken[1]!, { kind: "return" }), "settled");
  } finally {
    Receiver.prototype.settle = settle;
  }
  assert.deepEqual(credits, [0]);
  assert.equal((await fixture.peer.receive(fixture.queue, 1)).length, 1);
  await subscription.close();
});
