/**
 * Tests `redrive()` (`features/redrive/`) on the memory transport. The transport suite also runs it
 * on every broker.
 *
 * A redrive moves dead letters in batches of 100. It _restores_ a received message that it does not
 * move by republishing it to the dead-letter queue. The replay _marker_ is the header
 * `bq-replay-bypass`, which makes a handler skip its side effects.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, BabelQueueError, memory } from "@bq/core";
import { redrive, RedriveError, type RedriveOptions } from "@bq/core/redrive";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { envelope, type EnvelopeOverrides, URN } from "../../../features/testing/suite/bodies.ts";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";

const DLQ = "orders.dlq";

function deadLetter(id: string, block: object = {}, parts: EnvelopeOverrides = {}): string {
  const extra = `"dead_letter":${JSON.stringify({ reason: "failed", ...block })},`;
  return envelope("orders", { id, attempts: 3, extra, ...parts });
}

function deadLetters(count: number): string[] {
  return Array.from({ length: count }, (_, index) => deadLetter(`m${index}`));
}

/** Registers a test with a client whose dead-letter queue has these bodies. */
function testRedrive(
  title: string,
  bodies: readonly string[],
  run: (bq: BabelQueue, clock: FakeClock) => Promise<void>,
): void {
  test(`redrive() ${title}`, async () => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory({ leaseMs: 5_000 }), { clock });
    for (const body of bodies) await bq.publishRaw(DLQ, bytes(body));
    await run(bq, clock).finally(() => bq.close());
  });
}

/** Returns the bodies on a queue, after asserting that no message is in flight. */
async function bodiesOn(bq: BabelQueue, queue: string): Promise<string[]> {
  assert.equal((await bq.size(queue)).inFlight, 0);
  return (await Array.fromAsync(bq.peek(queue, { max: 2_000 }))).map(({ body }) => text(body));
}

function refusePublishes({ transport }: BabelQueue, ...queues: string[]): void {
  const publish = transport.publish.bind(transport);
  transport.publish = (queue, messages) =>
    queues.includes(queue)
      ? Promise.reject(new Error(`${queue} is full`))
      : publish(queue, messages);
}

function refuseSettles({ transport }: BabelQueue): void {
  const subscribe = transport.subscribe.bind(transport);
  transport.subscribe = async (...args) => {
    const subscription = await subscribe(...args);
    subscription.settle = (batch) =>
      batch.map(({ settlement }) => Promise.reject(new Error(`no ${settlement.kind}`)));
    return subscription;
  };
}

async function assertRedriveFails(run: Promise<unknown>): Promise<RedriveError> {
  const error = await run.catch((error) => error);
  assert.ok(error instanceof RedriveError, `expected a RedriveError, got ${String(error)}`);
  assert.equal(error.code, "redrive_failed");
  return error;
}

/** The first two have a target queue. The third names none, and the fourth names `DLQ` itself. */
const TARGET_CASES = [
  deadLetter("a", { original_queue: "billing" }),
  deadLetter("b", { original_queue: " " }),
  '{"job":"u"}',
  deadLetter("d", { original_queue: DLQ }),
];

// Contract: C103, C182.
testRedrive(
  "moves a message to original_queue, or else meta.queue, and skips it without a target (C186, C197)",
  TARGET_CASES,
  async (bq) => {
    const { items, ...counts } = await redrive(bq, DLQ);
    assert.deepEqual(counts, { redriven: 2, skipped: 2, unacknowledged: 0 });
    assert.deepEqual(items[0], {
      messageId: "a",
      traceId: JSON.parse(TARGET_CASES[0]!).trace_id,
      urn: URN,
      reason: "failed",
      from: DLQ,
      to: "billing",
      redriven: true,
      bypassed: false,
    });
    assert.deepEqual(await bodiesOn(bq, "billing"), [envelope("orders", { id: "a" })]);
    assert.deepEqual(await bodiesOn(bq, "orders"), [envelope("orders", { id: "b" })]);
    assert.deepEqual(items.slice(2).map(({ skipped }) => skipped), ["noTarget", "noTarget"]);
    assert.deepEqual(await bodiesOn(bq, DLQ), TARGET_CASES.slice(2));
  },
);

testRedrive(
  "moves every message to toQueue, and bypass adds the marker '1' (C183, C191)",
  TARGET_CASES,
  async (bq) => {
    await redrive(bq, DLQ, { toQueue: "sandbox", bypass: true, max: 0 });
    const moved = await Array.fromAsync(bq.peek("sandbox"));
    assert.deepEqual(moved.map(({ headers }) => headers["bq-replay-bypass"]), ["1", "1", "1", "1"]);
  },
);

for (
  const { headers, bypass, expected } of [
    { headers: false, bypass: true, expected: ["warning with 3 dead letters left"] },
    { headers: false, bypass: false, expected: [] },
    { headers: true, bypass: true, expected: [] },
  ]
) {
  const outcome = expected.length > 0 ? "warns once before it moves anything" : "does not warn";
  test(`redrive() with bypass: ${bypass} ${outcome} if headers is ${headers}`, async () => {
    const transport = memory();
    Object.assign(transport, { capabilities: { ...transport.capabilities, headers } });
    const warnings: string[] = [];
    let movedCount = 0;
    const bq = new BabelQueue(transport, {
      onEvent(event) {
        if (event.type !== "warning") return;
        assert.match(event.message, /'bypass' cannot mark .* no headers/);
        warnings.push(`warning with ${3 - movedCount} dead letters left`);
      },
    });
    for (const body of deadLetters(3)) await bq.publishRaw(DLQ, bytes(body));
    const { redriven } = await redrive(bq, DLQ, { bypass, onProgress: () => void movedCount++ });
    await bq.close();
    assert.equal(redriven, 3);
    assert.deepEqual(warnings, expected);
  });
}

// Contract: C104.
testRedrive("moves a dead letter that has an unknown reason", [
  deadLetter("a", { reason: "expired" }),
], async (bq) => {
  const { items } = await redrive(bq, DLQ);
  assert.deepEqual(items.map(({ reason, redriven }) => ({ reason, redriven })), [{
    reason: "expired",
    redriven: true,
  }]);
});

const POISON_AND_UNREADABLE = [
  deadLetter("complete", { reason: "poison" }),
  '{"job":"u","meta":{"queue":"orders"},"dead_letter":{"reason":"poison"}}',
  '{"raw":"x","dead_letter":{"reason":"poison","original_queue":"orders"}}',
  deadLetter("future", {}, { version: 2 }),
  " [] ",
];

// Contract: C122, C124, G15.
testRedrive(
  "moves a poison message only if it is selected and its envelope is complete (C192, C193)",
  POISON_AND_UNREADABLE,
  async (bq) => {
    const { items } = await redrive(bq, DLQ);
    const reasons = items.map(({ skipped }) => skipped);
    assert.deepEqual(reasons, ["poison", "poison", "unreadable", "unreadable", "unreadable"]);
    const unknownVersion = items[3]!;
    assert.equal(unknownVersion.messageId, "");
    assert.equal(unknownVersion.urn, "");

    assert.equal((await redrive(bq, DLQ, { select: () => true })).redriven, 1);
    assert.deepEqual(await bodiesOn(bq, DLQ), POISON_AND_UNREADABLE.slice(1));
  },
);

testRedrive("passes the stored message to select, and runs no plugin", [
  deadLetter("a", { exception: "TypeError" }, { data: '{"email":"Y2lwaGVy"}' }),
  '{"job":"u"}',
], async (bq) => {
  bq.use({
    name: "decrypt",
    handle: () => assert.fail("the plugin's handle hook ran"),
    publish: () => assert.fail("the plugin's publish hook ran"),
  });
  const seen: unknown[] = [];
  const { items } = await redrive(bq, DLQ, {
    select({ data }, { exception }) {
      seen.push({ data, exception });
      return Promise.resolve(seen.length === 1);
    },
  });
  assert.deepEqual(seen, [{ data: { email: "Y2lwaGVy" }, exception: "TypeError" }, {
    data: {},
    exception: undefined,
  }]);
  assert.deepEqual(items.map(({ skipped }) => skipped), [undefined, "notSelected"]);
});

testRedrive("neither receives nor writes in a dry run", deadLetters(150), async (bq) => {
  bq.transport.subscribe = () => assert.fail("the dry run subscribed");
  bq.transport.publish = () => assert.fail("the dry run published");
  const { skipped, items } = await redrive(bq, DLQ, { dryRun: true });
  assert.equal(skipped, 150);
  assert.equal(items[0]!.to, "orders");
  assert.equal(items[0]!.skipped, "dryRun");
  assert.equal((await redrive(bq, DLQ, { dryRun: true, max: 7 })).skipped, 7);
});

testRedrive(
  "stops at max, returns at most 1,000 items, and calls onProgress for every message (C185)",
  deadLetters(1_100),
  async (bq) => {
    const reported: number[] = [];
    const { items } = await redrive(bq, DLQ, {
      max: 1_050,
      onProgress: ({ redriven }) => reported.push(redriven),
    });
    assert.deepEqual(reported, Array.from({ length: 1_050 }, (_, index) => index + 1));
    assert.equal(items.length, 1_000);
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetters(1_100).slice(1_050));
  },
);

testRedrive(
  "obeys its rate with no message in flight while it waits, and stops when its signal aborts",
  deadLetters(20),
  async (bq, clock) => {
    const stop = new AbortController();
    const run = redrive(bq, DLQ, { rate: 2, signal: stop.signal });
    await clock.advance(0);
    await clock.advance(2_900);
    // One message moves every 500 ms from 0 to 2,500 ms, which is 6 of the 20.
    assert.equal((await bodiesOn(bq, DLQ)).length, 14);
    stop.abort();
    assert.equal((await run).redriven, 6);
    assert.equal((await redrive(bq, DLQ, { signal: stop.signal })).redriven, 0);
  },
);

testRedrive("requeues its batch if its signal aborts during select", deadLetters(3), async (bq) => {
  const stop = new AbortController();
  const select = (): Promise<boolean> => new Promise(() => stop.abort());
  assert.deepEqual((await redrive(bq, DLQ, { select, signal: stop.signal })).items, []);
  assert.deepEqual((await bodiesOn(bq, DLQ)).sort(), deadLetters(3));
});

testRedrive(
  "does not publish a message whose 5 s lease has expired",
  deadLetters(1),
  async (bq, clock) => {
    const select = (): Promise<boolean> => clock.advance(5_001).then(() => true);
    assert.match(
      (await assertRedriveFails(redrive(bq, DLQ, { select, max: 1 }))).message,
      /its lease expired/,
    );
    assert.deepEqual(await bodiesOn(bq, "orders"), []);
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetters(1));
  },
);

testRedrive("restores a message whose publish fails, and stops after that batch (C186, C188)", [
  TARGET_CASES[0]!,
  ...deadLetters(101),
], async (bq) => {
  refusePublishes(bq, "billing");
  const { message, result } = await assertRedriveFails(redrive(bq, DLQ));
  // The first batch has the message for "billing" and 99 others.
  assert.match(message, /'orders.dlq' \(99 redriven, 1 skipped\): billing is full$/);
  assert.equal(result.items[0]!.skipped, "publishFailed");
  assert.deepEqual(await bodiesOn(bq, DLQ), [...deadLetters(101).slice(99), TARGET_CASES[0]]);
});

testRedrive("does not acknowledge when the restore fails (C187)", deadLetters(2), async (bq) => {
  refusePublishes(bq, "orders", DLQ);
  assert.equal((await assertRedriveFails(redrive(bq, DLQ))).result.redriven, 0);
  assert.deepEqual((await bodiesOn(bq, DLQ)).sort(), deadLetters(2));
});

testRedrive("reports a failed restore and a failed requeue together (C195)", ["x"], async (bq) => {
  refusePublishes(bq, DLQ);
  refuseSettles(bq);
  const { cause } = await assertRedriveFails(redrive(bq, DLQ));
  assert.ok(cause instanceof AggregateError, `the cause is ${cause}`);
  assert.deepEqual(cause.errors.map(({ message }) => message), [`${DLQ} is full`, "no return"]);
});

testRedrive("counts the messages whose acknowledgement fails", deadLetters(2), async (bq) => {
  refuseSettles(bq);
  const { result } = await assertRedriveFails(redrive(bq, DLQ));
  assert.equal(result.redriven, 2);
  assert.equal(result.unacknowledged, 2);
});

// `select` runs before the first batch moves, and `onProgress` runs after it.
const CALLBACKS = [{ name: "select", moved: 0 }, { name: "onProgress", moved: 100 }];

for (const { name, moved } of CALLBACKS) {
  testRedrive(`stops and loses nothing when ${name} throws`, deadLetters(120), async (bq) => {
    const thrown = new Error("a bug");
    const { cause, result } = await assertRedriveFails(
      redrive(bq, DLQ, { [name]: () => Promise.reject(thrown) }),
    );
    assert.deepEqual(cause, thrown);
    assert.equal(result.redriven, moved);
    assert.equal((await bodiesOn(bq, DLQ)).length, 120 - moved);
    assert.equal((await bodiesOn(bq, "orders")).length, moved);
  });
}

testRedrive("rejects after 90 s if subscribe() hangs", deadLetters(1), async (bq, clock) => {
  bq.transport.subscribe = () => new Promise(() => {});
  const failed = assertRedriveFails(redrive(bq, DLQ));
  await clock.advance(0);
  await clock.advance(90_000);
  assert.match((await failed).message, /Cannot subscribe: no response within 90000 ms/);
});

testRedrive("does not close a transport that was already open", ["x"], async (bq) => {
  await redrive(bq.transport, DLQ, { dryRun: true });
  assert.deepEqual(await bodiesOn(bq, DLQ), ["x"]);
});

test("redrive() closes a transport that it opened", async () => {
  const transport = memory();
  await redrive(transport, DLQ);
  await assert.rejects(transport.size(DLQ), { code: "closed" });
});

const KEY = new Uint8Array(32);
const INVALID_OPTIONS: readonly { what: string; options: object; message: RegExp }[] = [
  { what: "a misspelled option", options: { dryrun: true }, message: /'dryrun'/ },
  { what: "a negative max", options: { max: -1 }, message: /'max' to -1/ },
  { what: "a rate of zero", options: { rate: 0 }, message: /'rate' to 0/ },
  { what: "its own queue as toQueue", options: { toQueue: DLQ }, message: /a queue other than/ },
  { what: "a string as bypass", options: { bypass: "secret" }, message: /'bypass' to a string:/ },
  { what: "bypass without keys", options: { bypass: {} }, message: /at least one id to a key/ },
  {
    what: "two bypass keys without current",
    options: { bypass: { keys: { a: KEY, b: KEY } } },
    message: /'bypass.current'.*one of a, b/,
  },
];

for (const { what, options, message } of INVALID_OPTIONS) {
  testRedrive(`rejects ${what}`, [], async (bq) => {
    await assert.rejects(redrive(bq, DLQ, options as RedriveOptions), {
      code: "invalid_option",
      message,
    });
  });
}

testRedrive("rejects an empty queue name", [], async (bq) => {
  await assert.rejects(redrive(bq, ""), { code: "invalid_option" });
});

test("redrive() rejects a URL in place of a client", async () => {
  await assert.rejects(redrive("redis://" as never, DLQ), {
    code: "invalid_option",
    message: /neither a client/,
  });
});

testRedrive("removes an inherited marker, and keeps other headers (C196)", [], async (bq) => {
  await bq.publishRaw(DLQ, bytes(deadLetter("a")), {
    headers: { "bq-replay-bypass": "1", a: "b" },
  });
  await redrive(bq, DLQ);
  const [moved] = await Array.fromAsync(bq.peek("orders"));
  assert.deepEqual({ ...moved?.headers }, { a: "b" });
});

testRedrive(
  "skips a message whose header names another version (C192)",
  deadLetters(1),
  async (bq) => {
    const peek = bq.transport.peek!.bind(bq.transport);
    bq.transport.peek = async function* (...args) {
      for await (const message of peek(...args)) yield { ...message, schemaVersion: "2" };
    };
    assert.equal((await redrive(bq, DLQ, { dryRun: true })).items[0]?.skipped, "unreadable");
  },
);

test("redrive() warns when a broker without snapshots stops delivering before the last message", async () => {
  const clock = fakeClock();
  const transport = memory();
  const warnings: string[] = [];
  const bq = new BabelQueue(transport, {
    clock,
    onEvent(event) {
      if (event.type === "warning") warnings.push(event.message);
    },
  });
  const subscribe = transport.subscribe.bind(transport);
  let remainingReceives = 2;
  transport.subscribe = async (queue, options) => {
    if (options.snapshot) throw new BabelQueueError("unsupported", "no snapshots");
    const subscription = await subscribe(queue, options);
    const receive = subscription.receive.bind(subscription);
    subscription.receive = (_, waitMs) => {
      if (remainingReceives <= 0) return Promise.resolve([]);
      remainingReceives--;
      return receive(1, waitMs);
    };
    return subscription;
  };
  for (const body of deadLetters(3)) await bq.publishRaw(DLQ, bytes(body));
  assert.equal((await redrive(bq, DLQ)).redriven, 2);

  // The broker recovers, so the second redrive finishes without another warning.
  remainingReceives = Infinity;
  assert.equal((await redrive(bq, DLQ)).redriven, 1);
  await bq.close();
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!, /stopped reading 'orders\.dlq' after 2 of 3 messages/);
});

test("redrive() warns of a duplicate if a concurrent redrive has moved the same message", async () => {
  const warnings: string[] = [];
  const bq = new BabelQueue(memory(), {
    onEvent(event) {
      if (event.type === "warning") warnings.push(event.message);
    },
  });
  await bq.publishRaw(DLQ, bytes(deadLetter("m")));
  const select = async (): Promise<boolean> => (await redrive(bq, DLQ)).redriven === 1;
  const { unacknowledged } = await redrive(bq, DLQ, { select });
  assert.equal(unacknowledged, 1);
  assert.equal((await bq.size("orders")).ready, 2);
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!, /^1 of the messages .* may have been duplicated/);
  await bq.close();
});

testRedrive(
  "extracts the queue name from an SQS URL that Laravel recorded, and leaves other URLs unchanged",
  [
    "https://sqs.eu-central-1.amazonaws.com/123456789012/mail.fifo",
    "http://localhost:9324/queue/mail",
    "https://shop.example/hooks",
  ]
    .map((url) => deadLetter("m", { original_queue: url })),
  async (bq) => {
    const { items } = await redrive(bq, DLQ);
    assert.deepEqual(items.map(({ to }) => to), [
      "mail.fifo",
      "mail",
      "https://shop.example/hooks",
    ]);
  },
);

const FULL_NAME = "persistent://public/shop/orders";
/**
 * Each dead letter is on `<owner>.dlq`, with `recorded` as its `original_queue`. `topics` lists the
 * topics that exist, and is undefined if the broker refuses the lookup. `to` is the target.
 */
const SPELLINGS = [
  { owner: FULL_NAME, recorded: "orders", topics: [FULL_NAME], to: FULL_NAME },
  { owner: "orders", recorded: "shop.orders", topics: ["orders"], to: "orders" },
  { owner: FULL_NAME, recorded: "orders", topics: [FULL_NAME, "orders"], to: "orders" },
  { owner: FULL_NAME, recorded: "orders", topics: [], to: "orders" },
  { owner: FULL_NAME, recorded: "orders", topics: undefined, to: "orders" },
  { owner: "orders", recorded: "mail", topics: ["orders"], to: "mail" },
];

// The owner's spelling of a topic is used only if that topic exists and the recorded one does not.
for (const { owner, recorded, topics, to } of SPELLINGS) {
  const existing = topics ? `[${topics.join(", ")}]` : "unknown";
  testRedrive(
    `moves a message for '${recorded}' from '${owner}.dlq' to '${to}' if the topics are ${existing}`,
    [],
    async (bq) => {
      const useOf = (topic: string) =>
        topics ? Promise.resolve({ exists: topics.includes(topic) }) : Promise.reject("forbidden");
      Object.assign(bq.transport, { forTools: { groups: {}, useOf } });
      await bq.publishRaw(`${owner}.dlq`, bytes(deadLetter("a", { original_queue: recorded })));
      const { items } = await redrive(bq, `${owner}.dlq`);
      assert.deepEqual(items.map((item) => item.to), [to]);
    },
  );
}

/** Returns a dead letter that has the integer `shop` in both `data` and `meta`. */
function deadLetterOfShop(shop: string, lang: string = "go"): string {
  return deadLetter(`of-${shop}`, {}, { data: `{"shop":${shop}}` })
    .replace('"lang":"go"', `"lang":"${lang}","shop":${shop}`);
}

for (const field of ["data", "meta"] as const) {
  testRedrive(
    `lets select tell an integer beyond 2^53 in ${field} from its neighbour`,
    // As a number, each of these would be 9007199254740992.
    [deadLetterOfShop("9007199254740992"), deadLetterOfShop("9007199254740993")],
    async (bq) => {
      await redrive(bq, DLQ, {
        select: (message) => String(message[field]["shop"]) === "9007199254740992",
      });
      assert.deepEqual(await bodiesOn(bq, DLQ), [deadLetterOfShop("9007199254740993")]);
      assert.equal((await bq.size("orders")).ready, 1);
    },
  );
}

/** These follow the rules for a handler without a schema. */
const LONG_INTEGERS = [
  { lang: "go", literal: "100000000000000000000", expected: 100000000000000000000n },
  // JavaScript may have sent a number, and this number prints the same digits.
  { lang: "node", literal: "100000000000000000000", expected: 1e20 },
  { lang: "node", literal: "9007199254740993", expected: 9007199254740993n },
];

for (const { lang, literal, expected } of LONG_INTEGERS) {
  testRedrive(
    `passes ${literal} from '${lang}' to select as a ${typeof expected}`,
    [deadLetterOfShop(literal, lang)],
    async (bq) => {
      const seen: object[] = [];
      await redrive(bq, DLQ, {
        select({ data, meta }) {
          seen.push({ data: data["shop"], meta: meta["shop"] });
          return true;
        },
      });
      assert.deepEqual(seen, [{ data: expected, meta: expected }]);
    },
  );
}
