/**
 * Tests what `defineTransport()` adds to a broker's _driver_ (`define_transport.ts`,
 * `subscription.ts` and `book.ts` in `transports/kit/`). The tests script the driver.
 *
 * Each subscription has a _source_, the part of the driver that receives and settles, and a _book_
 * of its unsettled deliveries. The driver identifies a delivery by its _handle_, and requeues it
 * with `giveBack()`. A _write_ is the publish that a settlement needs, here of a dead letter.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import {
  type Book,
  defineTransport,
  type Delivery,
  type Driver,
  firstOf,
  NO_HEADERS,
  type PublishOutcome,
  type Source,
  tooLargeOutcome,
} from "@bq/core/transport";
import { memoryPolicy } from "../../../transports/memory/policy.ts";
import { test } from "../../fixtures/harness.ts";

const ACK = { kind: "ack" } as const;
const DEAD_LETTER = {
  kind: "deadLetter",
  record: new Uint8Array(),
  queue: "dead",
  reason: "failed",
} as const;
const MESSAGE = { body: new Uint8Array() };

function never<T>(): Promise<T> {
  return new Promise(() => {});
}

function deliveryOf({ queue }: Book<number>): Delivery {
  return { queue, body: new Uint8Array(), headers: NO_HEADERS, counting: {} };
}

/**
 * Creates a transport whose driver logs its calls in `calls`. By default, `receive(max)` returns
 * `max` deliveries, with handles that count from 1. `transport.own()` is a broker-specific method
 * that returns the connection.
 */
function setUp(
  driver: Partial<Driver<string, number>> = {},
  source: (book: Book<number>) => Partial<Source<number>> = () => ({}),
) {
  const clock = fakeClock();
  const calls: string[] = [];
  const lost: Delivery[] = [];
  const books: Book<number>[] = [];
  const receiving = new AbortController();
  let handles = 0;
  const transport = defineTransport(
    {
      name: "toy",
      title: "Toy",
      policy: memoryPolicy(),
      capabilities: {
        headers: false,
        publishDelay: { kind: "native", maxMs: 100 },
        order: "none",
        keys: false,
        nativeCount: false,
        versionGate: false,
        leases: false,
        peek: false,
        size: false,
      },
      open: () => "connection",
      publish: () => {
        calls.push("publish");
        return Promise.resolve([]);
      },
      listen: (_, book) => {
        books.push(book);
        return {
          receive: (max) =>
            Promise.resolve(
              Array.from({ length: max }, () => book.enter(deliveryOf(book), ++handles)),
            ),
          settle: ({ handle }, { kind }) => {
            calls.push(`${kind} ${handle}`);
            return "settled";
          },
          giveBack: (handle) => void calls.push(`giveBack ${handle}`),
          forget: (handle) => void calls.push(`forget ${handle}`),
          close: () => void calls.push("close source"),
          ...source(book),
        };
      },
      close: () => void calls.push("close"),
      ...driver,
    } satisfies Driver<string, number>,
    (use) => ({ own: () => use("do its own") }),
  );
  const context = { clock, random: () => 0, bytes: () => new Uint8Array(), emit: () => {} };
  const options = {
    prefetch: 1,
    receiving: receiving.signal,
    lost: (delivery: Delivery) => lost.push(delivery),
  };
  const open = (signal?: AbortSignal) => transport.open(context, signal && { signal });
  const subscribe = (queue = "q") => transport.subscribe(queue, options);
  const openAndSubscribe = () => open().then(() => subscribe());
  return { transport, clock, calls, lost, books, receiving, open, subscribe, openAndSubscribe };
}

test("open() can be retried after a failure, but rejects if the transport is opening, open or closed", async () => {
  const attempt = Promise.withResolvers<string>();
  const answers = [attempt.promise, "second"];
  const { transport, open } = setUp({ open: () => answers.shift()! });
  await assert.rejects(open(AbortSignal.abort(new Error("called off"))), /called off/);

  // The driver's first attempt is pending.
  const first = open();
  await assert.rejects(open(), /Cannot open the Toy transport: it is already open/);
  assert.throws(transport.own, /Cannot do its own: the Toy transport is not open yet/);

  // That attempt fails, and the second succeeds.
  attempt.reject(new Error("refused"));
  await assert.rejects(first, /refused/);
  await open();
  assert.equal(transport.own(), "second");
  await assert.rejects(open(), { code: "invalid_option" });

  await transport[Symbol.asyncDispose]();
  await assert.rejects(open(), { code: "closed" });
});

for (const lateResult of ["connects", "fails"]) {
  test(`close() rejects a pending open(), and leaves no connection if the driver then ${lateResult}`, async () => {
    const { transport, open, calls } = setUp({
      open: (_, { signal }) =>
        new Promise((resolve, reject) =>
          signal.addEventListener(
            "abort",
            () => lateResult === "fails" ? reject(new Error()) : resolve(""),
          )
        ),
    });
    const opening = assert.rejects(open(), { code: "closed" });
    await transport.close();
    await opening;
    assert.deepEqual(calls, lateResult === "fails" ? [] : ["close"]);
  });
}

test("an invalid queue name, an excessive delay and an aborted publish are rejected before they reach the driver", async () => {
  const { transport, open, subscribe, calls, books } = setUp({
    checkName: (queue) => assert.notEqual(queue, "bad", "a bad name"),
    admin: { size: () => assert.fail("the driver's size() was called") },
  });
  await open();
  const invalidNames = [{ queue: "", error: /empty name/ }, { queue: "bad", error: /a bad name/ }];
  for (const { queue, error } of invalidNames) {
    await assert.rejects(
      transport.publish(queue, [MESSAGE]),
      error,
      `publish('${queue}') must reject with ${error}`,
    );
    await assert.rejects(
      subscribe(queue),
      error,
      `subscribe('${queue}') must reject with ${error}`,
    );
    await assert.rejects(
      transport.size!(queue),
      error,
      `size('${queue}') must reject with ${error}`,
    );
  }
  // The driver's longest delay is 100 ms.
  await assert.rejects(transport.publish("q", [MESSAGE, { ...MESSAGE, delayMs: 101 }]), {
    code: "unsupported",
  });
  const signal = AbortSignal.abort(new Error("called off"));
  await assert.rejects(transport.publish("q", [MESSAGE], { signal }), /called off/);
  assert.deepEqual(calls, []);
  assert.deepEqual(books, []);
});

test("a transport has only the optional members that its driver has", async () => {
  const { transport, openAndSubscribe } = setUp({ admin: { queues: () => ["a"] } });
  assert.equal((await openAndSubscribe()).extend, undefined);
  assert.deepEqual(["size", "peek", "remove", "diagnose"].filter((name) => name in transport), []);
  assert.deepEqual(await Array.fromAsync(transport.queues!()), ["a"]);
});

test("close() rejects new work immediately, waits for settlements, requeues the rest, and disconnects last", async () => {
  const answer = Promise.withResolvers<"settled">();
  const { transport, openAndSubscribe, subscribe, calls, clock, books } = setUp({}, () => ({
    settle: () => answer.promise,
    extend: () => 1,
  }));
  const subscription = await openAndSubscribe();
  const [first, second] = await subscription.receive(3, 0);
  const settling = settleOne(subscription, first!, ACK);

  const closes = [transport.close(), transport.close().then(() => calls.push("second close"))];
  await assert.rejects(transport.publish("q", [MESSAGE]), { code: "closed" });
  await assert.rejects(subscribe(), { code: "closed" });
  await assert.rejects(subscription.receive(1, 0), { code: "closed" });
  await assert.rejects(settleOne(subscription, second!, ACK), { code: "closed" });
  await assert.rejects(subscription.extend!(second!), { code: "closed" });

  // Nothing is requeued or closed until the driver answers the first delivery's acknowledgement.
  await clock.advance(60_000);
  assert.equal(calls.length, 0);
  answer.resolve("settled");
  await Promise.all([settling, ...closes]);
  assert.deepEqual(calls, ["giveBack 2", "giveBack 3", "close source", "close", "second close"]);
  assert.equal(books[0]!.busy, false);
});

for (const what of ["subscription", "transport"]) {
  test(`aborting a second ${what}.close() also stops the first from waiting for the driver`, async () => {
    const { transport, openAndSubscribe, books, clock } = setUp({ close: never<void> }, () => ({
      settle: never<"settled">,
      giveBack: never,
      close: never<void>,
    }));
    const subscription = await openAndSubscribe();
    void settleOne(subscription, (await subscription.receive(2, 0))[0]!, ACK);
    const closable = what === "transport" ? transport : subscription;
    const deadline = new AbortController();
    const closes = [closable.close(), closable.close(deadline)];
    await clock.advance(60_000);
    assert.equal(books[0]!.ended.aborted, false);
    deadline.abort();
    await Promise.all(closes);
    assert.equal(books[0]!.ended.aborted, true);
  });
}

test("a subscribe() that completes after close() rejects, and closes its source", async () => {
  const listening = Promise.withResolvers<Source<number>>();
  const { transport, open, subscribe, calls } = setUp({ listen: () => listening.promise });
  await open();
  const subscribing = subscribe();
  await transport.close();
  const unused = () => assert.fail("the source was used after close()");
  const close = () => void calls.push("close source");
  listening.resolve({ receive: unused, settle: unused, giveBack: unused, close });
  await assert.rejects(subscribing, { code: "closed" });
  assert.deepEqual(calls, ["close", "close source"]);
});

test("close() aborts book.ended, so a subscribe() that waits on it rejects", async () => {
  const { transport, open, subscribe } = setUp({
    listen: (_, { ended }) => firstOf(never(), ended),
  });
  await open();
  const refused = assert.rejects(subscribe(), { code: "closed" });
  await transport.close();
  await refused;
});

// Otherwise, losing the oldest delivery would let the worker start the next, which is lost too.
test("lost deliveries are reported newest first", async () => {
  const { transport, open, subscribe, books, lost } = setUp();
  await open();
  const deliveries = await (await subscribe()).receive(3, 0);
  books[0]!.lose(new Error("gone"));
  assert.deepEqual(lost.map((delivery) => deliveries.indexOf(delivery)), [2, 1, 0]);
  await transport.close();
});

test("a pending or failed write does not change the order in which deliveries are lost or requeued", async () => {
  const { transport, openAndSubscribe, books, lost, calls } = setUp({}, (book) => ({
    settle: (entry) =>
      book.write(
        entry,
        "dead",
        (signal) => entry.handle === 3 ? firstOf(never(), signal) : refuse(),
      )
        .then(() => "settled"),
  }));
  const refuse = (): Promise<never> => Promise.reject(new Error("refused"));
  const subscription = await openAndSubscribe();
  const deliveries = await subscription.receive(5, 0);

  // The writes of handles 1 and 4 fail, and the write of handle 3 stays pending.
  for (const delivery of [deliveries[0]!, deliveries[3]!]) {
    await assert.rejects(settleOne(subscription, delivery, DEAD_LETTER), /refused/);
  }
  const writing = assert.rejects(settleOne(subscription, deliveries[2]!, DEAD_LETTER));

  // Handles 1 to 3 are reported newest first. Closing requeues the others oldest first.
  books[0]!.lose(new Error("gone"), (handle) => handle <= 3);
  assert.deepEqual(lost.map((delivery) => deliveries.indexOf(delivery)), [2, 1, 0]);
  await transport.close({ signal: AbortSignal.abort() });
  await writing;
  assert.deepEqual(calls.slice(0, 2), ["giveBack 4", "giveBack 5"]);
});

test("every delivery that arrives during close() is given back, even if giveBack() throws or rejects", async () => {
  const arrival = Promise.withResolvers<void>();
  const givenBack: number[] = [];
  const { openAndSubscribe, calls } = setUp({}, (book) => ({
    receive: () =>
      arrival.promise.then(() => [1, 2, 3].map((n) => book.enter(deliveryOf(book), n))),
    giveBack(handle) {
      givenBack.push(handle);
      if (givenBack.length === 1) throw new Error("thrown");
      return Promise.reject(new Error("rejected"));
    },
  }));
  const subscription = await openAndSubscribe();
  const receiving = subscription.receive(3, 0);
  const closing = subscription.close();
  arrival.resolve();
  assert.deepEqual(await receiving, []);
  await closing;
  assert.deepEqual(givenBack, [1, 2, 3]);
  assert.deepEqual(calls, ["close source"]);
});

test("aborting the receiving signal stops the source once, and deliveries can still be settled", async () => {
  let stops = 0;
  const { openAndSubscribe, subscribe, receiving } = setUp({}, () => ({
    stop: () => Promise.resolve(void stops++),
  }));
  const subscription = await openAndSubscribe();
  const [delivery] = await subscription.receive(1, 0);
  receiving.abort();
  assert.deepEqual(await subscription.receive(1, 0), []);
  assert.equal(await settleOne(subscription, delivery!, ACK), "settled");
  await subscription.close();
  assert.equal(stops, 1);

  // A subscription that starts after the abort has its source stopped too.
  const lateSubscription = await subscribe();
  assert.deepEqual(await lateSubscription.receive(1, 0), []);
  assert.equal(stops, 2);
});

test("settle() flushes the source once after the whole batch, in the same tick", async () => {
  const { calls, openAndSubscribe } = setUp({}, () => ({ flush: () => void calls.push("flush") }));
  const subscription = await openAndSubscribe();
  const deliveries = await subscription.receive(2, 0);
  subscription.settle(deliveries.map((delivery) => ({ delivery, settlement: ACK })));
  assert.deepEqual(calls, ["ack 1", "ack 2", "flush"]);
});

test("concurrent receives together return at most the source's maxDeliveries", async () => {
  const subscription = await setUp({}, () => ({ maxDeliveries: 3 })).openAndSubscribe();
  const batches = await Promise.all([2, 2, 2].map((max) => subscription.receive(max, 0)));
  assert.deepEqual(batches.map(({ length }) => length), [2, 1, 0]);
  assert.deepEqual(await subscription.receive(1, 0), []);
});

test("a delivery that is settled, left, expired or lost is never passed to the driver again", async () => {
  const { openAndSubscribe, calls, books, lost, clock } = setUp({}, () => ({
    isExpired: ({ handle }) => handle === 3 || handle === 4,
    extend: () => null,
  }));
  const subscription = await openAndSubscribe();
  const deliveries = await subscription.receive(6, 0);

  // Handle 1 is acknowledged after an unsupported settlement, 2 is left, and 3 has expired.
  const native = { kind: "deadLetterNatively", reason: "why" } as const;
  await assert.rejects(settleOne(subscription, deliveries[0]!, native), { code: "unsupported" });
  assert.equal(await settleOne(subscription, deliveries[0]!, ACK), "settled");
  assert.equal(await settleOne(subscription, deliveries[1]!, { kind: "leave" }), "settled");
  assert.equal(await settleOne(subscription, deliveries[2]!, ACK), "expired");

  // A receive sweeps for expired deliveries at most once a second. This one drops handle 4, which
  // nobody settles, and adds handle 7. Handle 5 is dropped because its lease cannot be extended.
  await clock.advance(1_000);
  await subscription.receive(1, 0);
  assert.equal(await subscription.extend!(deliveries[4]!), null);
  assert.deepEqual(books[0]!.handles(), [6, 7]);

  // Handles 6 and 7 are lost.
  books[0]!.lose(new Error("cut"), (handle) => handle === 6);
  assert.deepEqual(books[0]!.handles(), [7]);
  books[0]!.lose(new Error("cut"));
  assert.equal(lost.length, 2);
  assert.equal(lost[0], deliveries[5]);

  for (const [index, delivery] of deliveries.entries()) {
    const result = await settleOne(subscription, delivery, ACK);
    assert.equal(result, "expired", `a late ack of handle ${index + 1} was ${result}`);
  }
  await subscription.close();
  assert.deepEqual(calls, [
    "ack 1",
    "forget 2",
    "forget 3",
    "forget 4",
    "forget 5",
    "close source",
  ]);
});

/** Subscribes and receives one delivery, whose dead letter gets its outcome from `publish`. */
async function setUpWrite(publish: (signal: AbortSignal) => Promise<readonly PublishOutcome[]>) {
  const fixture = setUp({}, (book) => ({
    settle: async (entry, { kind }) =>
      kind === "ack" || await book.write(entry, "dead", publish) ? "settled" : "expired",
  }));
  const subscription = await fixture.openAndSubscribe();
  return { ...fixture, subscription, delivery: (await subscription.receive(1, 0))[0]! };
}

test("an unconfirmed write times out after 20 s, and leaves its delivery unsettled", async () => {
  const { subscription, delivery, clock } = await setUpWrite((signal) =>
    new Promise((resolve) =>
      signal.addEventListener("abort", () => resolve([tooLargeOutcome("publish", "9 bytes")]))
    )
  );
  const failing = assert.rejects(settleOne(subscription, delivery, DEAD_LETTER), {
    name: "SettleWriteError",
    message: "Cannot write a dead letter to 'dead': Cannot publish: 9 bytes",
    tooLarge: true,
  });

  // While the write is pending, the delivery cannot be settled again.
  await clock.advance(19_999);
  assert.equal(await settleOne(subscription, delivery, ACK), "expired");
  await clock.advance(1);
  await failing;
  assert.equal(await settleOne(subscription, delivery, ACK), "settled");
  assert.equal(clock.pending, 0);
});

test("a write that fails after the worker has abandoned the settlement requeues the message, and reports it lost", async () => {
  const written = Promise.withResolvers<readonly PublishOutcome[]>();
  const { openAndSubscribe, transport, clock, calls, lost } = setUp({}, (book) => ({
    async settle(entry, { kind }) {
      calls.push(`${kind} ${entry.handle}`);
      if (kind !== "return") await book.write(entry, "dead", () => written.promise);
      return "settled" as const;
    },
  }));
  const subscription = await openAndSubscribe();
  const [delivery] = await subscription.receive(1, 0);
  const failing = assert.rejects(settleOne(subscription, delivery!, DEAD_LETTER), /too late/);
  // A worker abandons a settlement after 30 s.
  await clock.advance(31_000);
  written.reject(new Error("too late"));
  await failing;
  assert.deepEqual(calls, ["deadLetter 1", "return 1"]);
  assert.deepEqual(lost, [delivery]);
  assert.equal(await settleOne(subscription, delivery!, ACK), "expired");
  await transport.close();
});

const WRITE_OUTCOMES: readonly { outcome: PublishOutcome; expected: string }[] = [
  { outcome: { status: "confirmed" }, expected: "expired" },
  { outcome: tooLargeOutcome("publish", "why"), expected: "SettleWriteError" },
];

for (const { outcome, expected } of WRITE_OUTCOMES) {
  test(`a delivery that is lost during a ${outcome.status} write is reported, and never acknowledged`, async () => {
    const answer = Promise.withResolvers<PublishOutcome[]>();
    const { subscription, delivery, books, lost } = await setUpWrite(() => answer.promise);
    const settling = settleOne(subscription, delivery, DEAD_LETTER).catch(({ name }) => name);
    books[0]!.lose(new Error("cut"));
    answer.resolve([outcome]);
    assert.equal(await settling, expected);
    assert.equal(await settleOne(subscription, delivery, ACK), "expired");
    assert.deepEqual(lost, [delivery]);
  });
}
