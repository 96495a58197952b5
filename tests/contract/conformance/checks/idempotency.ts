/**
 * Checks the conformance section `idempotency` against `features/idempotency/`.
 *
 * A delivery's _effect_ is `run` if the handler was called, even if it threw, and otherwise `skip`.
 * Each sequence of deliveries goes through `wrap()`, which the other SDKs also have, and through
 * the `idempotent()` plugin on a client.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { EnvelopeCodec } from "@bq/core/codec";
import { bytes } from "../../../fixtures/bytes.ts";
import {
  idempotent,
  InMemoryStore,
  type Store,
  wrap,
} from "../../../../features/idempotency/mod.ts";
import {
  assertSameJson,
  isRecord,
  type JsonRecord,
  list,
  member,
  number,
  string,
} from "../json.ts";
import type { CaseCheck } from "../run.ts";

const URN = "urn:babel:orders:created";

/** `wrap()` stores exactly one key for a message: its `meta.id`. Contract: C206. */
export const checkDedupKey: CaseCheck = async (item, suite) => {
  assert.equal(string(item.value, "key_field"), "meta.id");
  const envelope = EnvelopeCodec.decode(suite.read(string(item.value, "envelope_file")));
  const keys = new Set<string>();
  const store: Store = {
    seen: (id) => keys.has(id),
    remember: (id) => void keys.add(id),
    forget: (id) => void keys.delete(id),
  };
  await wrap(store, () => {})(envelope);
  assert.deepEqual([...keys], [string(item.value, "expected_key")]);
};

/** Each delivery in a sequence runs or skips the handler as expected. Contract: C213, C214. */
export const checkSequence: CaseCheck = async (item) => {
  const deliveries = list(item.value, "deliveries").filter(isRecord);
  const expected = deliveries.map((delivery) => string(delivery, "expect_effect"));
  const expectedRuns = number(item.value, "expected_effects");
  for (const deliverAll of [throughWrap, throughPlugin]) {
    const effects = await deliverAll(deliveries);
    assertSameJson(effects, expected, `the list of effects ${deliverAll.name}`);
    const runs = effects.filter((effect) => effect === "run").length;
    assertSameJson(runs, expectedRuns, `the number of handler runs ${deliverAll.name}`);
  }
};

async function throughWrap(deliveries: readonly JsonRecord[]): Promise<string[]> {
  const store = new InMemoryStore();
  return await effectsOf(deliveries, store, (handler) => {
    const wrapped = wrap(store, handler);
    return async (id) => void await wrapped({ meta: { id } }).catch(() => {});
  });
}

async function throughPlugin(deliveries: readonly JsonRecord[]): Promise<string[]> {
  const store = new InMemoryStore();
  // A failed message is not retried, because the sequence lists its own redeliveries.
  const bq = new BabelQueue(memory(), {
    queue: "shop",
    deadLetter: false,
    maxAttempts: 1,
    onEvent: () => {},
  });
  bq.use(idempotent(store));
  try {
    return await effectsOf(deliveries, store, (handler) => {
      bq.handle(URN, handler);
      return async (id) => {
        const meta = { id, queue: "shop", lang: "go", schema_version: 1, created_at: 0 };
        const body = JSON.stringify({ job: URN, trace_id: "t", data: {}, meta, attempts: 0 });
        await bq.publishRaw("shop", bytes(body));
        const { handled, failed } = await bq.consume({ waitMs: 0 });
        assertSameJson(handled + failed, 1, "the number of settled deliveries");
      };
    });
  } finally {
    await bq.close();
  }
}

/**
 * Delivers a sequence, and returns each delivery's effect. `guard` makes the handler idempotent,
 * and returns a function that delivers a message with the given id.
 */
async function effectsOf(
  deliveries: readonly JsonRecord[],
  store: InMemoryStore,
  guard: (handler: () => void) => (id: string) => Promise<void>,
): Promise<string[]> {
  let runs = 0;
  let shouldThrow = false;
  const deliver = guard(() => {
    runs++;
    if (shouldThrow) throw new Error("the sequence says so");
  });
  const effects: string[] = [];
  for (const delivery of deliveries) {
    const id = string(delivery, "meta_id");
    if (member(delivery, "forget_before") === true) store.forget(id);
    shouldThrow = member(delivery, "outcome") === "throw";
    const runsBefore = runs;
    await deliver(id);
    effects.push(runs > runsBefore ? "run" : "skip");
  }
  return effects;
}
