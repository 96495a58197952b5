/**
 * The shell of a transport, on a driver that answers when the test says so.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fakeClock, settleOne } from "@bq/core/testing";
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
import { memoryPolicy } from "../../../transports/memory/mod.ts";
import { test } from "../../fixtures/harness.ts";

const ACK = { kind: "ack" } as const;
const RECORD = {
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

/** A transport whose driver writes its calls into `calls`. The handles count from 1. */
function made(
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
      publish: () => (calls.push("publish"), Promise.resolve([])),
      listen: (_, book) => (books.push(book), {
        receive: (max) =>
          Promise.resolve(
            Array.from({ length: max }, () => book.enter(deliveryOf(book), ++handles)),
          ),
        settle: ({ handle }, { kind }) => (calls.push(`${kind} ${handle}`), "settled"),
        giveBack: (handle) => void calls.push(`giveBack ${handle}`),
        forget: (handle) => void calls.push(`forget ${handle}`),
        close: () => void calls.push("close source"),
        ...source(book),
      }),
      close: () => void calls.push("close"),
      ...driver,
    } satisfies Driver<string, number>,
    (use) => ({ own: () => use("do its own") }),
  );
  const context = { clock, random: () => 0, bytes: () => new Uint8Array(), emit: () => {} };
  const options = {
    prefetch: 1,
    receiving: receiving.signal,
    lost: (one: Delivery) => lost.push(one),
  };
  const open = (signal?: AbortSignal) => transport.open(context, signal && { signal });
  const subscribe = (queue = "q") => transport.subscribe(queue, options);
  const subscribed = () => open().then(() => subscribe());
  return { transport, clock, calls, lost, books, receiving, open, subscribe, subscribed };
}

test("the shell opens once, also while it is opening, and again after a failure", async () => {
  const attempt = Promise.withResolvers<string>();
  const answers = [attempt.promise, "second"];
  const { transport, open } = made({ open: () => answers.shift()! });
  await assert.rejects(open(AbortSignal.abort(new Error("called off"))), /called off/);
  const first = open();
  await assert.rejects(open(), /Cannot open the Toy transport: it is already open/);
  assert.throws(transport.own, /Cannot do its own: the Toy transport is not open yet/);
  attempt.reject(new Error("refused"));
  await assert.rejects(first, /refused/);
  await open();
  assert.equal(transport.own(), "second");
  await assert.rejects(open(), { code: "invalid_option" });
  await transport[Symbol.asyncDispose]();
  await assert.rejects(open(), { code: "closed" });
});

test("a close ends an open that is under way, and a late connection is closed", async () => {
  for (const late of ["connects", "fails"]) {
    const { transport, open, calls } = made({
      open: (_, { signal }) =>
        new Promise((resolve, reject) =>
          signal.addEventListener(
            "abort",
            () => late === "fails" ? reject(new Error()) : resolve(""),
          )
        ),
    });
    const opening = assert.rejects(open(), { code: "closed" });
    await transport.close();
    await opening;
    assert.deepEqual(calls, late === "fails" ? [] : ["close"]);
  }
});

test("the shell refuses names, delays and an aborted publish before the driver sees them", async () => {
  const { transport, open, subscribe, calls, books } = made({
    checkName: (queue) => assert.notEqual(queue, "bad", "a bad name"),
    admin: { size: () => assert.fail("asked") },
  });
  await open();
  for (const [queue, why] of [["", /empty name/], ["bad", /a bad name/]] as const) {
    await assert.rejects(transport.publish(queue, [MESSAGE]), why);
    await assert.rejects(subscribe(queue), why);
    await assert.rejects(transport.size!(queue), why);
  }
  await assert.rejects(transport.publish("q", [MESSAGE, { ...MESSAGE, delayMs: 101 }]), {
    code: "unsupported",
  });
  const signal = AbortSignal.abort(new Error("called off"));
  await assert.rejects(transport.publish("q", [MESSAGE], { signal }), /called off/);
  assert.deepEqual([calls, books], [[], []]);
});

test("a transport has only the optional members that its driver has", async () => {
  const { transport, subscribed } = made({ admin: { queues: () => ["a"] } });
  assert.equal((await subscribed()).extend, undefined);
  assert.deepEqual(["size", "peek", "remove", "diagnose"].filter((name) => name in transport), []);
  assert.deepEqual(await Array.fromAsync(transport.queues!()), ["a"]);
});

test("a close refuses new work at once, waits for settles, gives back the rest, and disconnects last", async () => {
  const answer = Promise.withResolvers<"settled">();
  const { transport, subscribed, subscribe, calls, clock, books } = made({}, () => ({
    settle: () => answer.promise,
    extend: () => 1,
  }));
  const subscription = await subscribed();
  const [first, second] = await subscription.receive(3, 0);
  const settling = settleOne(subscription, first!, ACK);
  const closes = [transport.close(), transport.close().then(() => calls.push("second close"))];
  await assert.rejects(transport.publish("q", [MESSAGE]), { code: "closed" });
  await assert.rejects(subscribe(), { code: "closed" });
  await assert.rejects(subscription.receive(1, 0), { code: "closed" });
  await assert.rejects(settleOne(subscription, second!, ACK), { code: "closed" });
  await assert.rejects(subscription.extend!(second!), { code: "closed" });
  await clock.advance(60_000);
  assert.equal(calls.length, 0);
  answer.resolve("settled");
  await Promise.all([settling, ...closes]);
  assert.deepEqual(calls, ["giveBack 2", "giveBack 3", "close source", "close", "second close"]);
  assert.equal(books[0]!.busy, false);
});

test("the signal of a second close ends the wait of the first", async () => {
  for (const what of ["subscription", "transport"]) {
    const { transport, subscribed, books, clock } = made({ close: never<void> }, () => ({
      settle: never<"settled">,
      giveBack: never,
      close: never<void>,
    }));
    const subscription = await subscribed();
    void settleOne(subscription, (await subscription.receive(2, 0))[0]!, ACK);
    const closable = what === "transport" ? transport : subscription;
    const deadline = new AbortController();
    const closes = [closable.close(), closable.close(deadline)];
    await clock.advance(60_000);
    assert.equal(books[0]!.ended.aborted, false);
    deadline.abort();
    await Promise.all(closes);
    assert.equal(books[0]!.ended.aborted, true);
  }
});

test("a subscribe that a close overtakes is closed and rejects", async () => {
  const listening = Promise.withResolvers<Source<number>>();
  const { transport, open, subscribe, calls } = made({ listen: () => listening.promise });
  await open();
  const subscribing = subscribe();
  await transport.close();
  const unused = () => assert.fail("called");
  const close = () => void calls.push("close source");
  listening.resolve({ receive: unused, settle: unused, giveBack: unused, close });
  await assert.rejects(subscribing, { code: "closed" });
  assert.deepEqual(calls, ["close", "close source"]);
});

test("a close ends the waits of a subscribe that is under way", async () => {
  const { transport, open, subscribe } = made({
    listen: (_, { ended }) => firstOf(never(), ended),
  });
  await open();
  const refused = assert.rejects(subscribe(), { code: "closed" });
  await transport.close();
  await refused;
});

test("lost deliveries are reported newest first, so that none starts in the place of an older one", async () => {
  const { transport, open, subscribe, books, lost } = made();
  await open();
  const deliveries = await (await subscribe()).receive(3, 0);
  books[0]!.lose(new Error("gone"));
  assert.deepEqual(lost.map((one) => deliveries.indexOf(one)), [2, 1, 0]);
  await transport.close();
});

test("a delivery keeps its age through a write, also through one that fails", async () => {
  const { transport, subscribed, books, lost, calls } = made({}, (book) => ({
    settle: (entry) =>
      book.write(entry, "dead", (over) => entry.handle === 3 ? firstOf(never(), over) : refuse())
        .then(() => "settled"),
  }));
  const refuse = (): Promise<never> => Promise.reject(new Error("refused"));
  const subscription = await subscribed();
  const deliveries = await subscription.receive(5, 0);
  for (const delivery of [deliveries[0]!, deliveries[3]!]) {
    await assert.rejects(settleOne(subscription, delivery, RECORD), /refused/);
  }
  const writing = assert.rejects(settleOne(subscription, deliveries[2]!, RECORD));
  books[0]!.lose(new Error("gone"), (handle) => handle <= 3);
  assert.deepEqual(lost.map((one) => deliveries.indexOf(one)), [2, 1, 0]);
  await transport.close({ signal: AbortSignal.abort() });
  await writing;
  assert.deepEqual(calls.slice(0, 2), ["giveBack 4", "giveBack 5"]);
});

test("what a receive takes while its subscription closes is given back, whatever else fails", async () => {
  const came = Promise.withResolvers<void>();
  const given: number[] = [];
  const { subscribed, calls } = made({}, (book) => ({
    receive: () => came.promise.then(() => [1, 2, 3].map((n) => book.enter(deliveryOf(book), n))),
    giveBack(handle) {
      if (given.push(handle) === 1) throw new Error("thrown");
      return Promise.reject(new Error("rejected"));
    },
  }));
  const subscription = await subscribed();
  const [receiving, closing] = [subscription.receive(3, 0), subscription.close()];
  came.resolve();
  assert.deepEqual(await receiving, []);
  await closing;
  assert.deepEqual([given, calls], [[1, 2, 3], ["close source"]]);
});

test("the end of receiving stops the source once, and settles still work", async () => {
  let stops = 0;
  const { subscribed, subscribe, receiving } = made({}, () => ({
    stop: () => Promise.resolve(void stops++),
  }));
  const subscription = await subscribed();
  const [delivery] = await subscription.receive(1, 0);
  receiving.abort();
  assert.deepEqual(await subscription.receive(1, 0), []);
  assert.equal(await settleOne(subscription, delivery!, ACK), "settled");
  await subscription.close();
  assert.equal(stops, 1);
  assert.deepEqual([await (await subscribe()).receive(1, 0), stops], [[], 2]);
});

test("a source is flushed once after the settles of a call, in the same tick", async () => {
  const { calls, subscribed } = made({}, () => ({ flush: () => void calls.push("flush") }));
  const subscription = await subscribed();
  const deliveries = await subscription.receive(2, 0);
  subscription.settle(deliveries.map((delivery) => ({ delivery, settlement: ACK })));
  assert.deepEqual(calls, ["ack 1", "ack 2", "flush"]);
});

test("receives at the same time take no more than a snapshot has", async () => {
  const subscription = await made({}, () => ({ maxDeliveries: 3 })).subscribed();
  const came = await Promise.all([2, 2, 2].map((max) => subscription.receive(max, 0)));
  assert.deepEqual(came.map(({ length }) => length), [2, 1, 0]);
  assert.deepEqual(await subscription.receive(1, 0), []);
});

test("the driver hears nothing more of a delivery that is settled, left, expired or lost", async () => {
  const { subscribed, calls, books, lost, clock } = made({}, () => ({
    isExpired: ({ handle }) => handle === 3 || handle === 4,
    extend: () => null,
  }));
  const subscription = await subscribed();
  const all = await subscription.receive(6, 0);
  const native = { kind: "deadLetterNatively", reason: "why" } as const;
  await assert.rejects(settleOne(subscription, all[0]!, native), { code: "unsupported" });
  assert.equal(await settleOne(subscription, all[0]!, ACK), "settled");
  assert.equal(await settleOne(subscription, all[1]!, { kind: "leave" }), "settled");
  assert.equal(await settleOne(subscription, all[2]!, ACK), "expired");
  await clock.advance(1_000);
  // A receive drops the fourth, which nobody settles.
  await subscription.receive(1, 0);
  assert.equal(await subscription.extend!(all[4]!), null);
  assert.deepEqual(books[0]!.handles(), [6, 7]);
  books[0]!.lose(new Error("cut"), (handle) => handle === 6);
  assert.deepEqual(books[0]!.handles(), [7]);
  books[0]!.lose(new Error("cut"));
  assert.deepEqual([lost.length, lost[0] === all[5]], [2, true]);
  for (const one of all) assert.equal(await settleOne(subscription, one, ACK), "expired");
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

/** A subscription with one delivery, whose record gets its outcome from `publish`. */
async function writing(publish: (signal: AbortSignal) => Promise<readonly PublishOutcome[]>) {
  const parts = made({}, (book) => ({
    settle: async (entry, { kind }) =>
      kind === "ack" || await book.write(entry, "dead", publish) ? "settled" : "expired",
  }));
  const subscription = await parts.subscribed();
  return { ...parts, subscription, delivery: (await subscription.receive(1, 0))[0]! };
}

test("a write without a confirmation ends after 20 s and leaves its delivery unsettled", async () => {
  const { subscription, delivery, clock } = await writing((signal) =>
    new Promise((resolve) =>
      signal.addEventListener("abort", () => resolve([tooLargeOutcome("publish", "9 bytes")]))
    )
  );
  const failing = assert.rejects(settleOne(subscription, delivery, RECORD), {
    name: "SettleWriteError",
    message: "Cannot write a dead letter to 'dead': Cannot publish: 9 bytes",
    tooLarge: true,
  });
  await clock.advance(19_999);
  assert.equal(await settleOne(subscription, delivery, ACK), "expired");
  await clock.advance(1);
  await failing;
  assert.equal(await settleOne(subscription, delivery, ACK), "settled");
  assert.equal(clock.pending, 0);
});

test("a write that fails after the worker has abandoned its settle returns the message", async () => {
  const written = Promise.withResolvers<readonly PublishOutcome[]>();
  const { subscribed, transport, clock, calls, lost } = made({}, (book) => ({
    async settle(entry, { kind }) {
      calls.push(`${kind} ${entry.handle}`);
      if (kind !== "return") await book.write(entry, "dead", () => written.promise);
      return "settled" as const;
    },
  }));
  const subscription = await subscribed();
  const [delivery] = await subscription.receive(1, 0);
  const failing = assert.rejects(settleOne(subscription, delivery!, RECORD), /too late/);
  await clock.advance(31_000);
  written.reject(new Error("too late"));
  await failing;
  assert.deepEqual([calls, lost], [["deadLetter 1", "return 1"], [delivery]]);
  assert.equal(await settleOne(subscription, delivery!, ACK), "expired");
  await transport.close();
});

test("a delivery that is lost during its write is reported, and never acknowledged", async () => {
  for (const outcome of [{ status: "confirmed" } as const, tooLargeOutcome("publish", "why")]) {
    const answer = Promise.withResolvers<PublishOutcome[]>();
    const { subscription, delivery, books, lost } = await writing(() => answer.promise);
    const settling = settleOne(subscription, delivery, RECORD).catch(({ name }) => name);
    books[0]!.lose(new Error("cut"));
    answer.resolve([outcome]);
    assert.equal(await settling, outcome.status === "confirmed" ? "expired" : "SettleWriteError");
    assert.deepEqual([lost, await settleOne(subscription, delivery, ACK)], [[delivery], "expired"]);
  }
});
