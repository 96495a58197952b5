/**
 * The rules of a redrive, on the memory transport. The transport suite runs it on every broker.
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

function record(id: string, block: object = {}, parts: EnvelopeOverrides = {}): string {
  const extra = `"dead_letter":${JSON.stringify({ reason: "failed", ...block })},`;
  return envelope("orders", { id, attempts: 3, extra, ...parts });
}

function records(count: number): string[] {
  return Array.from({ length: count }, (_, index) => record(`m${index}`));
}

/** Registers a test with a client whose dead-letter queue has these bodies. */
function testWith(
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

/** The bodies on a queue; none may be in flight. */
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

async function failure(run: Promise<unknown>): Promise<RedriveError> {
  const error = await run.catch((error) => error);
  assert.ok(error instanceof RedriveError, String(error));
  assert.equal(error.code, "redrive_failed");
  return error;
}

const TARGETS = [
  record("a", { original_queue: "billing" }),
  record("b", { original_queue: " " }),
  '{"job":"u"}',
  record("d", { original_queue: DLQ }),
];

// Contract: C103, C182.
testWith("takes original_queue, else meta.queue, else skips (C186, C197)", TARGETS, async (bq) => {
  const { items, ...counts } = await redrive(bq, DLQ);
  assert.deepEqual(counts, { redriven: 2, skipped: 2, unacknowledged: 0 });
  assert.deepEqual(items[0], {
    messageId: "a",
    traceId: JSON.parse(TARGETS[0]!).trace_id,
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
  assert.deepEqual(await bodiesOn(bq, DLQ), TARGETS.slice(2));
});

testWith("sends all to toQueue, with the marker '1' (C183, C191)", TARGETS, async (bq) => {
  await redrive(bq, DLQ, { toQueue: "sandbox", bypass: true, max: 0 });
  const moved = await Array.fromAsync(bq.peek("sandbox"));
  assert.deepEqual(moved.map(({ headers }) => headers["bq-replay-bypass"]), ["1", "1", "1", "1"]);
});

// Contract: C104.
testWith("moves a record with a reason that it does not know", [
  record("a", { reason: "expired" }),
], async (bq) => {
  const { items } = await redrive(bq, DLQ);
  assert.deepEqual(items.map(({ reason, redriven }) => [reason, redriven]), [["expired", true]]);
});

const ODD = [
  record("complete", { reason: "poison" }),
  '{"job":"u","meta":{"queue":"orders"},"dead_letter":{"reason":"poison"}}',
  '{"raw":"x","dead_letter":{"reason":"poison","original_queue":"orders"}}',
  record("future", {}, { version: 2 }),
  " [] ",
];

// Contract: C122, C124, G15.
testWith("moves poison only if it is selected and complete (C192, C193)", ODD, async (bq) => {
  const { items } = await redrive(bq, DLQ);
  const reasons = items.map(({ skipped }) => skipped);
  assert.deepEqual(reasons, ["poison", "poison", "unreadable", "unreadable", "unreadable"]);
  assert.deepEqual([items[3]!.messageId, items[3]!.urn], ["", ""]);
  assert.equal((await redrive(bq, DLQ, { select: () => true })).redriven, 1);
  assert.deepEqual(await bodiesOn(bq, DLQ), ODD.slice(1));
});

testWith("shows select the stored message, and runs no plugin", [
  record("a", { exception: "TypeError" }, { data: '{"email":"Y2lwaGVy"}' }),
  '{"job":"u"}',
], async (bq) => {
  bq.use({ name: "decrypt", handle: () => assert.fail(), publish: () => assert.fail() });
  const seen: unknown[] = [];
  const { items } = await redrive(bq, DLQ, {
    select: ({ data }, { exception }) => Promise.resolve(seen.push([data, exception]) === 1),
  });
  assert.deepEqual(seen, [[{ email: "Y2lwaGVy" }, "TypeError"], [{}, undefined]]);
  assert.deepEqual(items.map(({ skipped }) => skipped), [undefined, "notSelected"]);
});

testWith("neither receives nor writes in a dry run", records(150), async (bq) => {
  bq.transport.subscribe = bq.transport.publish = () => assert.fail();
  const { skipped, items } = await redrive(bq, DLQ, { dryRun: true });
  assert.deepEqual([skipped, items[0]!.to, items[0]!.skipped], [150, "orders", "dryRun"]);
  assert.equal((await redrive(bq, DLQ, { dryRun: true, max: 7 })).skipped, 7);
});

testWith("stops at max, keeps 1,000 items and reports all (C185)", records(1_100), async (bq) => {
  const reported: number[] = [];
  const { items } = await redrive(bq, DLQ, {
    max: 1_050,
    onProgress: ({ redriven }) => reported.push(redriven),
  });
  assert.deepEqual(reported, Array.from({ length: 1_050 }, (_, index) => index + 1));
  assert.equal(items.length, 1_000);
  assert.deepEqual(await bodiesOn(bq, DLQ), records(1_100).slice(1_050));
});

testWith("keeps its rate without a lease, until the signal", records(20), async (bq, clock) => {
  const stop = new AbortController();
  const run = redrive(bq, DLQ, { rate: 2, signal: stop.signal });
  await clock.advance(0);
  await clock.advance(2_900);
  assert.equal((await bodiesOn(bq, DLQ)).length, 14);
  stop.abort();
  assert.equal((await run).redriven, 6);
  assert.equal((await redrive(bq, DLQ, { signal: stop.signal })).redriven, 0);
});

testWith("returns its batch when the signal interrupts select", records(3), async (bq) => {
  const stop = new AbortController();
  const select = (): Promise<boolean> => new Promise(() => stop.abort());
  assert.deepEqual((await redrive(bq, DLQ, { select, signal: stop.signal })).items, []);
  assert.deepEqual((await bodiesOn(bq, DLQ)).sort(), records(3));
});

testWith("publishes nothing after the end of a lease", records(1), async (bq, clock) => {
  const select = (): Promise<boolean> => clock.advance(5_001).then(() => true);
  assert.match(
    (await failure(redrive(bq, DLQ, { select, max: 1 }))).message,
    /its lease expired/,
  );
  assert.deepEqual([await bodiesOn(bq, "orders"), await bodiesOn(bq, DLQ)], [[], records(1)]);
});

testWith("restores and stops when a publish fails (C186, C188)", [
  TARGETS[0]!,
  ...records(101),
], async (bq) => {
  refusePublishes(bq, "billing");
  const { message, result } = await failure(redrive(bq, DLQ));
  assert.match(message, /'orders.dlq' \(99 redriven, 1 skipped\): billing is full$/);
  assert.equal(result.items[0]!.skipped, "publishFailed");
  assert.deepEqual(await bodiesOn(bq, DLQ), [...records(101).slice(99), TARGETS[0]]);
});

testWith("does not acknowledge when the restore fails (C187)", records(2), async (bq) => {
  refusePublishes(bq, "orders", DLQ);
  assert.equal((await failure(redrive(bq, DLQ))).result.redriven, 0);
  assert.deepEqual((await bodiesOn(bq, DLQ)).sort(), records(2));
});

testWith("reports a failed restore and a failed rewind together (C195)", ["x"], async (bq) => {
  refusePublishes(bq, DLQ);
  refuseSettles(bq);
  const { cause } = await failure(redrive(bq, DLQ));
  assert.ok(cause instanceof AggregateError);
  assert.deepEqual(cause.errors.map(({ message }) => message), [`${DLQ} is full`, "no return"]);
});

testWith("counts the messages whose acknowledgement fails", records(2), async (bq) => {
  refuseSettles(bq);
  const { result } = await failure(redrive(bq, DLQ));
  assert.deepEqual([result.redriven, result.unacknowledged], [2, 2]);
});

for (const [name, moved] of [["select", 0], ["onProgress", 100]] as const) {
  testWith(`stops and loses nothing when ${name} throws`, records(120), async (bq) => {
    const thrown = new Error("a bug");
    const { cause, result } = await failure(
      redrive(bq, DLQ, { [name]: () => Promise.reject(thrown) }),
    );
    assert.deepEqual([cause, result.redriven], [thrown, moved]);
    assert.equal((await bodiesOn(bq, DLQ)).length, 120 - moved);
  });
}

testWith("does not wait forever for a silent broker", records(1), async (bq, clock) => {
  bq.transport.subscribe = () => new Promise(() => {});
  const failed = failure(redrive(bq, DLQ));
  await clock.advance(0);
  await clock.advance(90_000);
  assert.match((await failed).message, /Cannot subscribe: no response within 90000 ms/);
});

testWith("closes only a transport that it opened", ["x"], async (bq) => {
  await redrive(bq.transport, DLQ, { dryRun: true });
  assert.deepEqual(await bodiesOn(bq, DLQ), ["x"]);
  const transport = memory();
  await redrive(transport, DLQ);
  await assert.rejects(transport.size(DLQ), { code: "closed" });
});

testWith("rejects wrong arguments", [], async (bq) => {
  const key = new Uint8Array(32);
  const cases: [object, RegExp][] = [
    [{ dryrun: true }, /'dryrun'/],
    [{ max: -1 }, /'max' to -1/],
    [{ rate: 0 }, /'rate' to 0/],
    [{ toQueue: DLQ }, /a queue other than/],
    [{ bypass: "secret" }, /'bypass' to a string:/],
    [{ bypass: {} }, /at least one id to a key/],
    [{ bypass: { keys: { a: key, b: key } } }, /'bypass.current'.*one of a, b/],
  ];
  const code = "invalid_option";
  for (const [options, message] of cases) {
    await assert.rejects(redrive(bq, DLQ, options as RedriveOptions), { code, message });
  }
  await assert.rejects(redrive(bq, ""), { code });
  await assert.rejects(redrive("redis://" as never, DLQ), { code, message: /neither a client/ });
});

testWith("removes an inherited marker, and keeps other headers (C196)", [], async (bq) => {
  await bq.publishRaw(DLQ, bytes(record("a")), { headers: { "bq-replay-bypass": "1", a: "b" } });
  await redrive(bq, DLQ);
  const [moved] = await Array.fromAsync(bq.peek("orders"));
  assert.deepEqual({ ...moved?.headers }, { a: "b" });
});

testWith("skips a message whose header names another version (C192)", records(1), async (bq) => {
  const peek = bq.transport.peek!.bind(bq.transport);
  bq.transport.peek = async function* (...args) {
    for await (const message of peek(...args)) yield { ...message, schemaVersion: "2" };
  };
  assert.equal((await redrive(bq, DLQ, { dryRun: true })).items[0]?.skipped, "unreadable");
});

test("redrive() warns when a broker without snapshots falls silent before the last message", async () => {
  const [clock, transport, warnings] = [fakeClock(), memory(), [] as string[]];
  const bq = new BabelQueue(transport, {
    clock,
    onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
  });
  const subscribe = transport.subscribe.bind(transport);
  let left = 2;
  transport.subscribe = async (queue, options) => {
    if (options.snapshot) throw new BabelQueueError("unsupported", "no snapshots");
    const subscription = await subscribe(queue, options);
    const receive = subscription.receive.bind(subscription);
    subscription.receive = (_, waitMs) => left-- > 0 ? receive(1, waitMs) : Promise.resolve([]);
    return subscription;
  };
  for (const body of records(3)) await bq.publishRaw(DLQ, bytes(body));
  assert.equal((await redrive(bq, DLQ)).redriven, 2);
  left = Infinity;
  assert.equal((await redrive(bq, DLQ)).redriven, 1);
  await bq.close();
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!, /stopped reading 'orders\.dlq' after 2 of 3 messages/);
});

test("redrive() warns of a message that another run has moved too", async () => {
  const warnings: string[] = [];
  const bq = new BabelQueue(memory(), {
    onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
  });
  await bq.publishRaw(DLQ, bytes(record("m")));
  const select = async (): Promise<boolean> => (await redrive(bq, DLQ)).redriven === 1;
  const { unacknowledged } = await redrive(bq, DLQ, { select });
  assert.deepEqual([unacknowledged, (await bq.size("orders")).ready, warnings.length], [1, 2, 1]);
  assert.match(warnings[0]!, /^1 of the messages .* may have been duplicated/);
  await bq.close();
});

testWith(
  "reads the URL that Laravel records on SQS as the name of its queue",
  [
    "https://sqs.eu-central-1.amazonaws.com/123456789012/mail.fifo",
    "http://localhost:9324/queue/mail",
    "https://shop.example/hooks",
  ]
    .map((url) => record("m", { original_queue: url })),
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
const SPELLINGS = [
  { owner: FULL_NAME, recorded: "orders", topics: [FULL_NAME], to: FULL_NAME },
  { owner: "orders", recorded: "shop.orders", topics: ["orders"], to: "orders" },
  { owner: FULL_NAME, recorded: "orders", topics: [FULL_NAME, "orders"], to: "orders" },
  { owner: FULL_NAME, recorded: "orders", topics: [], to: "orders" },
  { owner: FULL_NAME, recorded: "orders", topics: undefined, to: "orders" },
  { owner: "orders", recorded: "mail", topics: ["orders"], to: "mail" },
];

testWith(
  "respells a topic only if it is missing, and the dead letters' own exists",
  [],
  async (bq) => {
    for (const { owner, recorded, topics, to } of SPELLINGS) {
      const useOf = (topic: string) =>
        topics ? Promise.resolve({ exists: topics.includes(topic) }) : Promise.reject("forbidden");
      Object.assign(bq.transport, { forTools: { groups: {}, useOf } });
      await bq.publishRaw(`${owner}.dlq`, bytes(record("a", { original_queue: recorded })));
      const { items } = await redrive(bq, `${owner}.dlq`);
      assert.deepEqual(items.map((item) => item.to), [to], `${recorded} beside ${topics}`);
    }
  },
);
