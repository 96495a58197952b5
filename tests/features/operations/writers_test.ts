/**
 * Tests the operations that change a queue (`features/operations/changing/`), on the memory
 * transport: redrive, drop, edit and import.
 *
 * Each first returns a _plan_, whose `apply()` makes the change in batches of 100 messages. A plan
 * remembers up to 10,000 bodies, so larger plans are tested separately. A _ref_ identifies a
 * message. `deadLetterBodies(n)` builds `m0`, `m1` and so on, whose `data.shop` alternates between
 * 0 and 1.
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
import * as fc from "fast-check";
import { exactNumber } from "../../../core/exact_numbers.ts";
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

testWithDeadLetters("planRedrive() counts messages without moving them, and applies only once", [
  deadLetterBody("a"),
  deadLetterBody("b", { queue: "mail" }),
  deadLetterBody("p", { block: { reason: "poison" } }),
  "not json",
  '{"job":"u"}',
], async (bq) => {
  await bq.publish("urn:babel:x:y", {}, { queue: DLQ, delayMs: 1_000 });
  const before = await bodiesOn(bq, DLQ);
  const plan = await planRedrive(bq, DLQ, { bypass: true });
  assert.equal(plan.count, 2);
  assert.equal(plan.examined, 6);
  assert.deepEqual(plan.targets, { orders: 1, mail: 1 });
  assert.deepEqual(plan.skipped, { poison: 1, unreadable: 1, noTarget: 1, delayed: 1 });
  assert.deepEqual(await bodiesOn(bq, DLQ), before);

  assert.deepEqual(await plan.apply(), { done: 2, total: 2, failed: 0, stopped: false });
  assert.deepEqual(await idsOn(bq, "orders", "header.bq-replay-bypass:1 attempts:0"), ["a"]);
  assert.deepEqual(await bodiesOn(bq, DLQ), before.slice(2));
  await assert.rejects(plan.apply(), /twice/);

  // A poison message is included if the filter selects it.
  assert.equal((await planRedrive(bq, DLQ, { where: "reason:poison" })).count, 1);
});

testWithDeadLetters(
  "apply() does not drop a message that arrived after the plan was created",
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
  "a plan of more than 10,000 messages drops no more messages than it counted",
  deadLetterBodies(10_050),
  async (bq) => {
    const plan = await planDrop(bq, DLQ, { where: "-id:m7" });
    await publishBodies(bq, DLQ, [deadLetterBody("new")]);
    assert.equal((await plan.apply()).done, 10_049);
    assert.deepEqual(await idsOn(bq, DLQ), ["m7", "new"]);
  },
);

testWithDeadLetters("a drop by ref removes only one of two copies", ["x", "y", "x"], async (bq) => {
  const [found] = await Array.fromAsync(search(bq, DLQ));
  assert.equal((await (await planDrop(bq, DLQ, { where: `ref:${found!.ref}` })).apply()).done, 1);
  assert.deepEqual((await bodiesOn(bq, DLQ)).sort(), ["x", "y"]);
});

testWithDeadLetters(
  "a drop stops when keep() rejects, and does not remove that batch",
  deadLetterBodies(150),
  async (bq) => {
    let calls = 0;
    const keep = () => {
      calls++;
      return calls === 2 ? Promise.reject(new Error("disk full")) : undefined;
    };
    const { done, error } = await (await planDrop(bq, DLQ, { keep })).apply();
    assert.equal(done, 100);
    assert.equal(error?.message, "disk full");
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(150).slice(100));
  },
);

testWithDeadLetters(
  "apply() obeys its rate, and reports its progress when its signal aborts",
  deadLetterBodies(20),
  async (bq, clock) => {
    const stop = new AbortController();
    const run = (await planRedrive(bq, DLQ)).apply({ rate: 2, signal: stop.signal });
    await clock.advance(0);
    await clock.advance(2_900);
    stop.abort();
    // One message moves every 500 ms, from 0 to 2,500 ms.
    assert.deepEqual(await run, { done: 6, total: 20, failed: 0, stopped: true });
  },
);

testWithDeadLetters(
  "apply() stops when a publish is refused, and leaves the dead letters unchanged",
  deadLetterBodies(3),
  async (bq) => {
    const plan = await planRedrive(bq, DLQ);
    bq.transport.publish = () => Promise.reject(new Error("full"));
    const { done, failed, error } = await plan.apply();
    assert.deepEqual({ done, failed }, { done: 0, failed: 3 });
    assert.equal(error?.message, "full");
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(3));
  },
);

testWithDeadLetters(
  "if two plans for the same messages are applied concurrently, the second stops after one batch",
  deadLetterBodies(450),
  async (bq) => {
    const plans = [await planRedrive(bq, DLQ), await planRedrive(bq, DLQ)];
    const [first, second] = await Promise.all(plans.map((plan) => plan.apply()));
    assert.equal(first!.done, 450);
    assert.equal(second!.done, 100);
    assert.match(second!.error!.message, /another operation/);
  },
);

testWithDeadLetters(
  "two concurrent redrive() calls with select move every match, and duplicate at most one batch",
  deadLetterBodies(900),
  async (bq) => {
    const runs = [0, 1].map(() => redrive(bq, DLQ, { select: ({ data }) => data["shop"] === 1 }));
    const results = await Promise.all(runs);
    const duplicates = results.reduce((sum, { unacknowledged }) => sum + unacknowledged, 0);
    const ids = await idsOn(bq, "orders");
    assert.equal(new Set(ids).size, 450);
    assert.equal(ids.length, 450 + duplicates);
    assert.ok(duplicates <= 100, `${duplicates} messages were duplicated`);
    assert.equal((await idsOn(bq, DLQ, "data.shop:0")).length, 450);
  },
);

/** Parsing and serializing this JSON would change its numbers, escapes, spaces and key order. */
const FRAGILE_JSON = '{ "id":12345678901234567890, "r":1.0,"s":"\\u00e9\\/","9":1E2,' +
  '"to":{"zip":"0","x":[1.10, {"k":-0}]},"gone":1 }';

testWithDeadLetters(
  "planEdit() preserves the bytes of every value that it does not change",
  [deadLetterBody("a", { data: FRAGILE_JSON })],
  async (bq) => {
    const checked: unknown[] = [];
    const plan = await planEdit(bq, DLQ, {
      change: (data) =>
        Promise.resolve(mergePatch(data, { to: { zip: "1" }, gone: null, n: 2n ** 64n })),
      check: (_, data) => checked.push(data["id"]),
    });
    await plan.apply();
    const data = FRAGILE_JSON.replace('"0"', '"1"').replace(
      '"gone":1 ',
      '"n":18446744073709551616',
    );
    assert.deepEqual(await bodiesOn(bq, "orders"), [redrivenBody("a", { data })]);
    // `check` runs once for the plan, and once more in `apply()`.
    assert.deepEqual(checked, [12345678901234567890n, 12345678901234567890n]);
  },
);

/** Replaces an envelope's data using `withData`, and returns the JSON text of the new data. */
function editData(oldJson: string, data: unknown): string {
  return text(withData(`{"data":${oldJson}}`, data as JsonObject)).slice('{"data":'.length, -1);
}

test("withData() preserves the text of array items that move", () => {
  assert.equal(
    editData('{"l":[1.0,{"a":2.0},3.0]}', { l: [{ a: 2 }, 3] }),
    '{"l":[{"a":2.0},3.0]}',
  );
});

test("withData() preserves a large integer that JSON.parse() has rounded", () => {
  assert.equal(editData(FRAGILE_JSON, JSON.parse(FRAGILE_JSON)), FRAGILE_JSON);
});

test("withData() removes every occurrence of a duplicate key", () => {
  assert.equal(editData('{"a":1,"a":2}', { b: 1 }), '{"b":1}');
});

test("mergePatch() and withData() keep a member named __proto__", () => {
  assert.equal(
    editData("null", mergePatch({}, JSON.parse('{"__proto__":{"a":1}}'))),
    '{"__proto__":{"a":1}}',
  );
});

// The nearest number to this id prints with the same digits, but is 76561198000000016.
const ID = 76561198000000020n;
const MARK_CASES = [
  { what: "a new bigint", lang: "node", oldId: "0", id: ID, isMarked: true },
  { what: "a raw literal", lang: "node", oldId: "0", id: exactNumber(`${ID}`), isMarked: true },
  { what: "a new number", lang: "node", oldId: "0", id: Number(ID), isMarked: false },
  {
    what: "a bigint that a number holds",
    lang: "node",
    oldId: "0",
    id: 10n ** 20n,
    isMarked: false,
  },
  { what: "an integer that was there", lang: "node", oldId: `${ID}`, id: ID, isMarked: false },
  { what: "a bigint in a PHP message", lang: "php", oldId: "0", id: ID, isMarked: false },
];

for (const { what, lang, oldId, id, isMarked } of MARK_CASES) {
  test(`withData() ${isMarked ? "sets" : "does not set"} bq_bigint for ${what}`, () => {
    const body = `{"data":{"id":${oldId}},"meta":{"lang": "${lang}"}}`;
    const edited = text(withData(body, { ids: [id] } as unknown as JsonObject));
    const mark = isMarked ? ',"bq_bigint":true' : "";
    assert.equal(edited.slice(edited.indexOf('"meta"')), `"meta":{"lang": "${lang}"${mark}}}`);
  });
}

test("withData() adds data to an envelope that has none", () => {
  assert.equal(text(withData('{"job":"u"}', { a: 1 })), '{"job":"u","data":{"a":1}}');
});

test("withData() preserves the text of any unchanged data, and writes any new data", async () => {
  const objects = fc.dictionary(fc.constantFrom("a", "b", '"'), fc.jsonValue({ maxDepth: 3 }));
  await fc.assert(
    fc.property(objects, objects, (before, after) => {
      const old = JSON.stringify(before, null, 1);
      assert.equal(editData(old, before), old);
      assert.deepEqual(JSON.parse(editData(old, after)), JSON.parse(JSON.stringify(after)));
    }),
    { seed: 31, numRuns: 500 },
  );
});

const INVALID_EDITS = [
  {
    what: "check() refuses one message",
    options: {
      change: (data: JsonObject) => data,
      check: (_: string, data: JsonObject) => data["shop"] === 0,
    },
    error: { code: "invalid_data", message: /'m1': 'check' rejected/ },
  },
  {
    what: "change() returns an array",
    options: { change: () => [] },
    error: /must return an object/,
  },
  { what: "the new data contains NaN", options: { change: () => ({ n: NaN }) }, error: /'m0'/ },
  { what: "change is missing", options: {}, error: { code: "invalid_option" } },
];

for (const { what, options, error } of INVALID_EDITS) {
  testWithDeadLetters(`planEdit() rejects if ${what}`, deadLetterBodies(3), async (bq) => {
    await assert.rejects(planEdit(bq, DLQ, options as never), error);
  });
}

testWithDeadLetters("export and import keep bytes and headers", [], async (bq) => {
  const bodies = [
    Uint8Array.of(0xff, 0, 10),
    "",
    "\ufeff{\r\n}\u2028\x9b",
    deadLetterBody("a", { data: FRAGILE_JSON }),
  ];
  await publishBodies(bq, DLQ, bodies);
  await bq.publishRaw(DLQ, Uint8Array.of(1), { headers: { tenant: "é" } });
  const lines = await Array.fromAsync(exportMessages(bq, DLQ));
  assert.doesNotMatch(lines.join(""), /[\p{Cc}\u2028]/u);
  assert.equal(JSON.parse(JSON.parse(lines[3]!).body).meta.id, "a");
  await (await planImport(bq, () => lines, { queue: "copy" })).apply();
  // A ref depends on the headers as well as the body.
  const messagesOn = (queue: string) =>
    Array.fromAsync(search(bq, queue), ({ ref, body }) => ({ ref, body }));
  assert.deepEqual(await messagesOn("copy"), await messagesOn(DLQ));
  const copies = await Array.fromAsync(search(bq, "copy"));
  assert.deepEqual({ ...copies.at(-1)?.headers }, { tenant: "é" });
});

testWithDeadLetters(
  "planImport() accepts plain envelopes, and names an invalid line before it writes anything",
  [],
  async (bq) => {
    const validLines = [`\ufeff${redrivenBody("a")}\r`, "", redrivenBody("b", { queue: "mail" })];
    const invalidLines = [
      { line: "{", error: /line 4: the entry is not valid JSON/ },
      { line: "[]", error: /line 4: the entry is not a JSON object/ },
      { line: '{"job":"u","attempts":"1"}', error: /line 4: attempts is not .* \(C46\)/ },
      { line: '{"job":"u"}', error: /line 4: the message names no queue/ },
      { line: '{"queue":"q","bodyBase64":"?"}', error: /line 4: 'bodyBase64' is not valid base64/ },
      { line: '{"queue":"q","body":{}}', error: /line 4: 'body' must be a string/ },
      { line: '{"queue":"q","body":"","headers":{"a":1}}', error: /line 4: 'headers'/ },
    ];
    for (const { line, error } of invalidLines) {
      await assert.rejects(
        planImport(bq, () => [...validLines, line]),
        error,
        `the line ${line} must be rejected with ${error}`,
      );
    }

    // Message "a" arrives only once, because the rejected imports wrote nothing.
    const plan = await planImport(bq, () => validLines);
    assert.deepEqual(plan.targets, { orders: 1, mail: 1 });
    await plan.apply();
    assert.deepEqual(await bodiesOn(bq, "orders"), [redrivenBody("a")]);
  },
);

testWithDeadLetters(
  "an aborted import returns the skip value at which the next import resumes",
  [],
  async (bq) => {
    const stop = new AbortController();
    const options = { queue: DLQ, skip: 10 };
    const plan = await planImport(bq, () => deadLetterBodies(250), options);
    const { skip, stopped } = await plan.apply({
      signal: stop.signal,
      onProgress: () => stop.abort(),
    });
    // The import skipped 10 lines, and wrote one batch.
    assert.deepEqual({ skip, stopped }, { skip: 110, stopped: true });

    await (await planImport(bq, () => deadLetterBodies(250), { ...options, skip })).apply();
    assert.deepEqual(await bodiesOn(bq, DLQ), deadLetterBodies(250).slice(10));
  },
);

testWithDeadLetters(
  "an import reports an error if its lines cannot be read a second time",
  [],
  async (bq) => {
    const singleUseLines = deadLetterBodies(2).values();
    const plan = await planImport(bq, () => singleUseLines, { queue: "orders" });
    const { error } = await plan.apply();
    assert.match(error!.message, /had only 0/);
  },
);

/**
 * Simulates a kill after `steps` steps, with one step before and one after each write. Every later
 * write throws and has no effect. Returns the wrapper, for writes outside the transport.
 */
function killAt(bq: BabelQueue, steps: number): <T>(call: () => Promise<T>) => Promise<T> {
  let remainingSteps = steps;
  const countStepOrDie = (): void => {
    if (remainingSteps <= 0) throw new Error("killed");
    remainingSteps--;
  };
  const withKillSteps = async <T>(call: () => Promise<T>): Promise<T> => {
    countStepOrDie();
    const result = await call();
    countStepOrDie();
    return result;
  };
  const { transport } = bq;
  const { publish, remove, subscribe } = transport;
  transport.publish = (...args) => withKillSteps(() => publish.apply(transport, args));
  if (remove) transport.remove = (...args) => withKillSteps(() => remove.apply(transport, args));
  transport.subscribe = async (...args) => {
    const subscription = await subscribe.apply(transport, args);
    const settle = subscription.settle.bind(subscription);
    subscription.settle = (batch) => {
      const results = withKillSteps(() => Promise.all(settle(batch)));
      return batch.map((_, index) => results.then((all) => all[index]!));
    };
    return subscription;
  };
  return withKillSteps;
}

for (const action of ["redrive", "edit", "drop", "import"] as const) {
  for (const canRemove of action === "import" ? [true] : [true, false]) {
    const titleSuffix = canRemove ? "" : ", on a transport without remove()";
    test(`nothing is lost when ${action} is killed at any step, and a second run finishes${titleSuffix}`, async () => {
      const bodies = deadLetterBodies(210);
      const idsOfShop = (shop: number): string[] =>
        bodies.map((_, n) => `m${n}`).filter((_, n) => n % 2 === shop);
      // Kill one step later each time, until the operation finishes before the kill.
      let wasKilled = true;
      for (let steps = 0; wasKilled; steps++) {
        const store = new MemoryStore();
        const clock = fakeClock();
        const kept: string[] = [];
        const runUntilKilled = async (steps: number): Promise<operations.Report> => {
          const bq = new BabelQueue(memory({ store, leaseMs: 1_000 }), { clock });
          try {
            if (!canRemove) removeTransportFeatures(bq, "remove");
            const withKillSteps = killAt(bq, steps);
            const where = "data.shop:1";
            const keep = (lines: readonly string[]) =>
              withKillSteps(() =>
                Promise.resolve(kept.push(...lines.map((line) => JSON.parse(line).id)))
              );
            const plan = await {
              redrive: () => planRedrive(bq, DLQ, { where }),
              edit: () => planEdit(bq, DLQ, { where, change: () => ({}) }),
              drop: () => planDrop(bq, DLQ, { where, keep }),
              import: () => planImport(bq, () => idsOfShop(1).map((id) => redrivenBody(id))),
            }[action]();
            return await plan.apply();
          } finally {
            await bq.close();
          }
        };
        const bq = new BabelQueue(memory({ store }), { clock });
        try {
          await publishBodies(bq, DLQ, bodies);
          wasKilled = (await runUntilKilled(steps)).error !== undefined;
          assert.ok(wasKilled || steps > 3, `the operation finished in only ${steps} steps`);

          // Let the killed client's leases expire, then run the operation to completion.
          await clock.advance(2_000);
          if (wasKilled) {
            const { error } = await runUntilKilled(Infinity);
            assert.equal(error, undefined, `step ${steps}: the second run failed with ${error}`);
          }

          const moved = action === "drop" ? kept : await idsOn(bq, "orders");
          assert.deepEqual(new Set(moved), new Set(idsOfShop(1)), `step ${steps}: moved ${moved}`);
          if (action === "import") continue;
          // Shop 1 has 105 messages, and a kill may duplicate the 50 that are in one batch.
          assert.ok(moved.length <= 105 + 50, `${moved.length} copies at step ${steps}`);
          const remaining = await idsOn(bq, DLQ);
          const message = `step ${steps}: the remaining dead letters are ${remaining}`;
          if (canRemove) {
            assert.deepEqual(remaining, idsOfShop(0), message);
          } else {
            // The other messages are republished, so a kill may reorder or duplicate them.
            assert.deepEqual(new Set(remaining), new Set(idsOfShop(0)), message);
          }
        } finally {
          await bq.close();
        }
      }
    });
  }
}

testWithDeadLetters(
  "a plan of more than 10,000 messages does not drop a newer dead letter in place of one that is gone",
  deadLetterBodies(10_050),
  async (bq) => {
    const plan = await planDrop(bq, DLQ);
    await (await planDrop(bq, DLQ, { max: 50 })).apply();
    // The planned messages all have a `failed_at` of 2.
    await publishBodies(bq, DLQ, [deadLetterBody("new", { block: { failed_at: 3 } })]);
    assert.equal((await plan.apply()).done, 10_000);
    assert.deepEqual(await idsOn(bq, DLQ), ["new"]);
  },
);

testWithDeadLetters(
  "planDrop() adds a note if its queue is a work queue rather than a dead-letter queue",
  [redrivenBody("a")],
  async (bq) => {
    await publishBodies(bq, "orders", [redrivenBody("b")]);
    assert.match((await planDrop(bq, "orders")).notes.join(), /work queue: 1 of the plan/);
    assert.doesNotMatch((await planDrop(bq, DLQ)).notes.join(), /work queue/);
  },
);

for (const line of [{ queue: DLQ }, { queue: DLQ, id: "a", urn: "urn:babel:x:y", headers: {} }]) {
  testWithDeadLetters(
    `planImport() names 'body' for a line that has only ${Object.keys(line).join(", ")}`,
    [],
    async (bq) => {
      await assert.rejects(
        planImport(bq, () => [JSON.stringify(line)]),
        /has 'queue' like an export line, but no 'body'/,
      );
    },
  );
}

const PLANS_BY_REFS = [
  { name: "planDrop", plan: planDrop },
  { name: "planRedrive", plan: planRedrive },
  {
    name: "planEdit",
    plan: (bq: BabelQueue, queue: string, options: operations.WriterOptions) =>
      planEdit(bq, queue, { ...options, change: (data) => data }),
  },
];

for (const { name, plan } of PLANS_BY_REFS) {
  testWithDeadLetters(
    `${name}() with over 10,000 refs takes no other message, if the broker cannot remove in place`,
    [deadLetterBody("other"), ...deadLetterBodies(10_001)],
    async (bq) => {
      removeTransportFeatures(bq, "remove");
      const refs = await Array.fromAsync(search(bq, DLQ, { where: "-id:other" }), ({ ref }) => ref);
      assert.equal((await (await plan(bq, DLQ, { refs })).apply()).done, 10_001);
      assert.deepEqual(await idsOn(bq, DLQ), ["other"]);
    },
  );

  testWithDeadLetters(
    `${name}() by ref spares an equal body with other headers, if the broker cannot remove in place`,
    [],
    async (bq) => {
      const lines = ["a", "b"].map((tenant) =>
        JSON.stringify({ queue: DLQ, body: deadLetterBody("m"), headers: { tenant } })
      );
      await (await planImport(bq, () => lines)).apply();
      removeTransportFeatures(bq, "remove");
      const [, second] = await Array.fromAsync(search(bq, DLQ));
      await (await plan(bq, DLQ, { refs: [second!.ref] })).apply();
      const remaining = await Array.fromAsync(search(bq, DLQ), ({ headers }) => ({ ...headers }));
      assert.deepEqual(remaining, [{ tenant: "a" }]);
    },
  );
}

testWithDeadLetters("a ref distinguishes equal bodies by their headers", [], async (bq) => {
  const lines = ["a", "b"].map((tenant) =>
    JSON.stringify({ queue: DLQ, body: deadLetterBody("m"), headers: { tenant } })
  );
  await (await planImport(bq, () => lines)).apply();
  const [, second] = await Array.fromAsync(search(bq, DLQ));
  await (await planDrop(bq, DLQ, { refs: [second!.ref] })).apply();
  const remaining = await Array.fromAsync(search(bq, DLQ), ({ headers }) => ({ ...headers }));
  assert.deepEqual(remaining, [{ tenant: "a" }]);
});
