/**
 * The writers on the memory transport: plans, exact bytes, and a kill at every step.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import type { JsonObject } from "@bq/core/codec";
import * as operations from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import { fakeClock } from "@bq/core/testing";
import fc from "fast-check";
import { withData } from "../../../features/operations/changing/edit_data.ts";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import {
  bodiesOn,
  deadLetterBodies,
  deadLetterBody,
  DLQ,
  idsOn,
  publishBodies,
  redrivenBody,
  removeTransportFeatures,
  testWithDeadLetters,
} from "./records.ts";

const { exportMessages, mergePatch, planDrop, planEdit, planImport, planRedrive, search } =
  operations;

testWithDeadLetters("a plan counts, changes nothing, and applies once", [
  deadLetterBody("a"),
  deadLetterBody("b", { queue: "mail" }),
  deadLetterBody("p", { block: { reason: "poison" } }),
  "not json",
  '{"job":"u"}',
], async (bq) => {
  await bq.publish("urn:babel:x:y", {}, { queue: DLQ, delayMs: 1_000 });
  const before = await bodiesOn(bq, DLQ);
  const plan = await planRedrive(bq, DLQ, { bypass: true });
  assert.deepEqual([plan.count, plan.examined, plan.targets], [2, 6, { orders: 1, mail: 1 }]);
  assert.deepEqual(plan.skipped, { poison: 1, unreadable: 1, noTarget: 1, delayed: 1 });
  assert.deepEqual(await bodiesOn(bq, DLQ), before);
  assert.deepEqual(await plan.apply(), { done: 2, total: 2, failed: 0, stopped: false });
  assert.deepEqual(await idsOn(bq, "orders", "header.bq-replay-bypass:1 attempts:0"), ["a"]);
  assert.deepEqual(await bodiesOn(bq, DLQ), before.slice(2));
  await assert.rejects(plan.apply(), /twice/);
  assert.equal((await planRedrive(bq, DLQ, { where: "reason:poison" })).count, 1);
});

testWithDeadLetters(
  "apply() touches no message that came after its plan",
  deadLetterBodies(3),
  async (bq) => {
    const plan = await planDrop(bq, DLQ);
    await (await planDrop(bq, DLQ, { max: 2 })).apply();
    await publishBodies(bq, DLQ, [deadLetterBody("new")]);
    assert.equal((await plan.apply()).done, 1);
    assert.deepEqual(await idsOn(bq, DLQ), ["new"]);
  },
);

testWithDeadLetters(
  "a plan of more than 10,000 messages touches no more than its count",
  deadLetterBodies(10_050),
  async (bq) => {
    const plan = await planDrop(bq, DLQ, { where: "-id:m7" });
    await publishBodies(bq, DLQ, [deadLetterBody("new")]);
    assert.equal((await plan.apply()).done, 10_049);
    assert.deepEqual(await idsOn(bq, DLQ), ["m7", "new"]);
  },
);

testWithDeadLetters("a ref drops one of several equal copies", ["x", "y", "x"], async (bq) => {
  const [found] = await Array.fromAsync(search(bq, DLQ));
  assert.equal((await (await planDrop(bq, DLQ, { where: `ref:${found!.ref}` })).apply()).done, 1);
  assert.deepEqual((await bodiesOn(bq, DLQ)).sort(), ["x", "y"]);
});

testWithDeadLetters(
  "a drop removes nothing that keep has not taken",
  deadLetterBodies(150),
  async (bq) => {
    let calls = 0;
    const keep = () => ++calls === 2 ? Promise.reject(new Error("disk full")) : undefined;
    const { done, error } = await (await planDrop(bq, DLQ, { keep })).apply();
    assert.deepEqual([done, error?.message], [100, "disk full"]);
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(150).slice(100));
  },
);

testWithDeadLetters(
  "a writer keeps its rate, and says what it did before the signal",
  deadLetterBodies(20),
  async (bq, clock) => {
    const stop = new AbortController();
    const run = (await planRedrive(bq, DLQ)).apply({ rate: 2, signal: stop.signal });
    await clock.advance(0);
    await clock.advance(2_900);
    stop.abort();
    assert.deepEqual(await run, { done: 6, total: 20, failed: 0, stopped: true });
  },
);

testWithDeadLetters(
  "a writer ends at a refused publish, and leaves the queue as it was",
  deadLetterBodies(3),
  async (bq) => {
    const plan = await planRedrive(bq, DLQ);
    bq.transport.publish = () => Promise.reject(new Error("full"));
    const { done, failed, error } = await plan.apply();
    assert.deepEqual([done, failed, error?.message], [0, 3, "full"]);
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(3));
  },
);

testWithDeadLetters(
  "of two writers at once, the second stops after one batch",
  deadLetterBodies(450),
  async (bq) => {
    const plans = [await planRedrive(bq, DLQ), await planRedrive(bq, DLQ)];
    const [first, second] = await Promise.all(plans.map((plan) => plan.apply()));
    assert.deepEqual([first!.done, second!.done], [450, 100]);
    assert.match(second!.error!.message, /another operation/);
  },
);

testWithDeadLetters(
  "two runs of redrive() with select share all but one batch",
  deadLetterBodies(900),
  async (bq) => {
    const runs = [0, 1].map(() => redrive(bq, DLQ, { select: ({ data }) => data["shop"] === 1 }));
    const twice = (await Promise.all(runs)).reduce((sum, run) => sum + run.unacknowledged, 0);
    const ids = await idsOn(bq, "orders");
    assert.deepEqual([new Set(ids).size, ids.length], [450, 450 + twice]);
    assert.ok(twice <= 100, `${twice} copies`);
    assert.equal((await idsOn(bq, DLQ, "data.shop:0")).length, 450);
  },
);

const EXACT = '{ "id":12345678901234567890, "r":1.0,"s":"\\u00e9\\/","9":1E2,' +
  '"to":{"zip":"0","x":[1.10, {"k":-0}]},"gone":1 }';

testWithDeadLetters(
  "an edit keeps the bytes of all that it does not change",
  [deadLetterBody("a", { data: EXACT })],
  async (bq) => {
    const checked: unknown[] = [];
    const plan = await planEdit(bq, DLQ, {
      change: (data) =>
        Promise.resolve(mergePatch(data, { to: { zip: "1" }, gone: null, n: 2n ** 64n })),
      check: (_, data) => checked.push(data["id"]),
    });
    await plan.apply();
    const data = EXACT.replace('"0"', '"1"').replace('"gone":1 ', '"n":18446744073709551616');
    assert.deepEqual(await bodiesOn(bq, "orders"), [redrivenBody("a", { data })]);
    assert.deepEqual(checked, [12345678901234567890n, 12345678901234567890n]);
  },
);

test("an edit keeps moved items, rounded integers, and a member named __proto__", () => {
  const edit = (old: string, data: unknown): string =>
    text(withData(`{"data":${old}}`, data as JsonObject)).slice(8, -1);
  assert.equal(edit('{"l":[1.0,{"a":2.0},3.0]}', { l: [{ a: 2 }, 3] }), '{"l":[{"a":2.0},3.0]}');
  assert.equal(edit(EXACT, JSON.parse(EXACT)), EXACT);
  assert.equal(edit('{"a":1,"a":2}', { b: 1 }), '{"b":1}');
  assert.equal(
    edit("null", mergePatch({}, JSON.parse('{"__proto__":{"a":1}}'))),
    '{"__proto__":{"a":1}}',
  );
  assert.equal(text(withData('{"job":"u"}', { a: 1 })), '{"job":"u","data":{"a":1}}');
  const objects = fc.dictionary(fc.constantFrom("a", "b", '"'), fc.jsonValue({ maxDepth: 3 }));
  fc.assert(
    fc.property(objects, objects, (before, after) => {
      const old = JSON.stringify(before, null, 1);
      assert.equal(edit(old, before), old);
      assert.deepEqual(JSON.parse(edit(old, after)), JSON.parse(JSON.stringify(after)));
    }),
    { seed: 31, numRuns: 500 },
  );
});

testWithDeadLetters(
  "an edit that fails for one message has no plan",
  deadLetterBodies(3),
  async (bq) => {
    const check = (_: string, data: JsonObject): boolean => data["shop"] === 0;
    const refused = { code: "invalid_data", message: /'m1': 'check' rejected/ };
    await assert.rejects(planEdit(bq, DLQ, { change: (data) => data, check }), refused);
    await assert.rejects(planEdit(bq, DLQ, { change: () => [] as never }), /must return an object/);
    await assert.rejects(planEdit(bq, DLQ, { change: () => ({ n: NaN }) }), /'m0'/);
    await assert.rejects(planEdit(bq, DLQ, {} as never), { code: "invalid_option" });
  },
);

testWithDeadLetters("export and import keep bytes and headers", [], async (bq) => {
  const bodies = [
    Uint8Array.of(0xff, 0, 10),
    "",
    "\ufeff{\r\n}\u2028\x9b",
    deadLetterBody("a", { data: EXACT }),
  ];
  await publishBodies(bq, DLQ, bodies);
  await bq.publishRaw(DLQ, Uint8Array.of(1), { headers: { tenant: "é" } });
  const lines = await Array.fromAsync(exportMessages(bq, DLQ));
  assert.doesNotMatch(lines.join(""), /[\p{Cc}\u2028]/u);
  assert.equal(JSON.parse(JSON.parse(lines[3]!).body).meta.id, "a");
  await (await planImport(bq, () => lines, { queue: "copy" })).apply();
  const refs = (queue: string) =>
    Array.fromAsync(search(bq, queue), ({ ref, body }) => [ref, body]);
  assert.deepEqual(await refs("copy"), await refs(DLQ));
});

testWithDeadLetters(
  "an import takes plain envelopes, and names a wrong line before it writes",
  [],
  async (bq) => {
    const good = [`\ufeff${redrivenBody("a")}\r`, "", redrivenBody("b", { queue: "mail" })];
    const cases: [string, RegExp][] = [
      ["{", /line 4: the entry is not valid JSON/],
      ["[]", /line 4: the entry is not a JSON object/],
      ['{"job":"u","attempts":"1"}', /line 4: attempts is not .* \(C46\)/],
      ['{"job":"u"}', /line 4: the message names no queue/],
      ['{"queue":"q","bodyBase64":"?"}', /line 4: 'bodyBase64' is not valid base64/],
      ['{"queue":"q","body":{}}', /line 4: 'body' must be a string/],
      ['{"queue":"q","body":"","headers":{"a":1}}', /line 4: 'headers'/],
    ];
    for (const [line, why] of cases) {
      await assert.rejects(
        planImport(bq, () => [...good, line]),
        why,
      );
    }
    const plan = await planImport(bq, () => good);
    assert.deepEqual(plan.targets, { orders: 1, mail: 1 });
    await plan.apply();
    assert.deepEqual(await bodiesOn(bq, "orders"), [redrivenBody("a")]);
  },
);

testWithDeadLetters(
  "an import that ends early says where the next one continues",
  [],
  async (bq) => {
    const stop = new AbortController();
    const options = { queue: DLQ, skip: 10 };
    const plan = await planImport(bq, () => deadLetterBodies(250), options);
    const { skip, stopped } = await plan.apply({
      signal: stop.signal,
      onProgress: () => stop.abort(),
    });
    assert.deepEqual([skip, stopped], [110, true]);
    await (await planImport(bq, () => deadLetterBodies(250), { ...options, skip })).apply();
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(250).slice(10));
    const once = deadLetterBodies(2).values();
    assert.match((await (await planImport(bq, () => once)).apply()).error!.message, /had only 0/);
  },
);

/** Lets a client die at a step: before and after each write. From then on no call has an effect. */
function killAt(bq: BabelQueue, steps: number): <T>(call: () => Promise<T>) => Promise<T> {
  const step = async <T>(call: () => Promise<T>): Promise<T> => {
    if (steps-- <= 0) throw new Error("killed");
    const result = await call();
    if (steps-- <= 0) throw new Error("killed");
    return result;
  };
  const { transport } = bq;
  const { publish, remove, subscribe } = transport;
  transport.publish = (...args) => step(() => publish.apply(transport, args));
  if (remove) transport.remove = (...args) => step(() => remove.apply(transport, args));
  transport.subscribe = async (...args) => {
    const subscription = await subscribe.apply(transport, args);
    const settle = subscription.settle.bind(subscription);
    subscription.settle = (batch) => {
      const results = step(() => Promise.all(settle(batch)));
      return batch.map((_, at) => results.then((all) => all[at]!));
    };
    return subscription;
  };
  return step;
}

for (const action of ["redrive", "edit", "drop", "import"] as const) {
  for (const removes of action === "import" ? [true] : [true, false]) {
    const how = removes ? "" : ", without remove";
    test(`nothing is lost when ${action} is killed at any step, and a second run finishes${how}`, async () => {
      const bodies = deadLetterBodies(210);
      const ids = (shop: number): string[] =>
        bodies.map((_, n) => `m${n}`).filter((_, n) => n % 2 === shop);
      for (let steps = 0, killed = true; killed; steps++) {
        const [store, clock, kept] = [new MemoryStore(), fakeClock(), [] as string[]];
        const run = async (steps: number): Promise<operations.Report> => {
          const bq = new BabelQueue(memory({ store, leaseMs: 1_000 }), { clock });
          try {
            if (!removes) removeTransportFeatures(bq, "remove");
            const step = killAt(bq, steps);
            const where = "data.shop:1";
            const keep = (lines: readonly string[]) =>
              step(() => Promise.resolve(kept.push(...lines.map((line) => JSON.parse(line).id))));
            const plan = await {
              redrive: () => planRedrive(bq, DLQ, { where }),
              edit: () => planEdit(bq, DLQ, { where, change: () => ({}) }),
              drop: () => planDrop(bq, DLQ, { where, keep }),
              import: () => planImport(bq, () => ids(1).map((id) => redrivenBody(id))),
            }[action]();
            return await plan.apply();
          } finally {
            await bq.close();
          }
        };
        const bq = new BabelQueue(memory({ store }), { clock });
        try {
          await publishBodies(bq, DLQ, bodies);
          killed = (await run(steps)).error !== undefined;
          assert.ok(killed || steps > 3);
          await clock.advance(2_000);
          if (killed) assert.equal((await run(Infinity)).error, undefined);
          const moved = action === "drop" ? kept : await idsOn(bq, "orders");
          assert.deepEqual(new Set(moved), new Set(ids(1)), `step ${steps}`);
          if (action === "import") continue;
          assert.ok(moved.length <= 105 + 50, `${moved.length} copies at step ${steps}`);
          const left = await idsOn(bq, DLQ);
          assert.deepEqual(removes ? left : new Set(left), removes ? ids(0) : new Set(ids(0)));
        } finally {
          await bq.close();
        }
      }
    });
  }
}

testWithDeadLetters(
  "a plan of more than 10,000 messages spares what has failed since, when its own are gone",
  deadLetterBodies(10_050),
  async (bq) => {
    const plan = await planDrop(bq, DLQ);
    await (await planDrop(bq, DLQ, { max: 50 })).apply();
    await publishBodies(bq, DLQ, [deadLetterBody("new", { block: { failed_at: 3 } })]);
    assert.equal((await plan.apply()).done, 10_000);
    assert.deepEqual(await idsOn(bq, DLQ), ["new"]);
  },
);

testWithDeadLetters(
  "a plan says when its messages are no dead letters",
  [redrivenBody("a")],
  async (bq) => {
    await publishBodies(bq, "orders", [redrivenBody("b")]);
    assert.match((await planDrop(bq, "orders")).notes.join(), /work queue: 1 of the plan/);
    assert.doesNotMatch((await planDrop(bq, DLQ)).notes.join(), /work queue/);
  },
);

testWithDeadLetters("a ref chooses among equal bodies the one with its headers", [], async (bq) => {
  const lines = ["a", "b"].map((tenant) =>
    JSON.stringify({ queue: DLQ, body: deadLetterBody("m"), headers: { tenant } })
  );
  await (await operations.planImport(bq, () => lines)).apply();
  const [, second] = await Array.fromAsync(operations.search(bq, DLQ));
  await (await operations.planDrop(bq, DLQ, { refs: [second!.ref] })).apply();
  const left = await Array.fromAsync(operations.search(bq, DLQ), ({ headers }) => ({ ...headers }));
  assert.deepEqual(left, [{ tenant: "a" }]);
});
