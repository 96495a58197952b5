/**
 * Which deliveries run the handler: the section `idempotency`, by the wrapper of the other SDKs and by the
 * plugin on a client.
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
import { isRecord, type JsonRecord, list, member, number, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";

const URN = "urn:babel:orders:created";

/** The one key that a store is asked for is `meta.id`. Contract: C206. */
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

/** One sequence of deliveries. The effects are all runs of the handler, failing ones too. Contract: C213, C214. */
export const checkSequence: CaseCheck = async (item) => {
  const deliveries = list(item.value, "deliveries").filter(isRecord);
  const expected = deliveries.map((delivery) => string(delivery, "expect_effect"));
  const total = number(item.value, "expected_effects");
  for (const drive of [throughWrap, throughPlugin]) {
    const effects = await drive(deliveries);
    assert.deepEqual(effects, expected, drive.name);
    assert.equal(effects.filter((effect) => effect === "run").length, total, drive.name);
  }
};

async function throughWrap(deliveries: readonly JsonRecord[]): Promise<string[]> {
  const store = new InMemoryStore();
  return await effectsOf(deliveries, store, (handler) => {
    const once = wrap(store, handler);
    return async (id) => void await once({ meta: { id } }).catch(() => {});
  });
}

async function throughPlugin(deliveries: readonly JsonRecord[]): Promise<string[]> {
  const store = new InMemoryStore();
  // One attempt: what failed is gone, and the sequence itself delivers it again.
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
        assert.equal(handled + failed, 1, "the delivery is settled");
      };
    });
  } finally {
    await bq.close();
  }
}

async function effectsOf(
  deliveries: readonly JsonRecord[],
  store: InMemoryStore,
  guard: (handler: () => void) => (id: string) => Promise<void>,
): Promise<string[]> {
  let runs = 0;
  let fails = false;
  const deliver = guard(() => {
    runs++;
    if (fails) throw new Error("the sequence says so");
  });
  const effects: string[] = [];
  for (const delivery of deliveries) {
    const id = string(delivery, "meta_id");
    if (member(delivery, "forget_before") === true) store.forget(id);
    fails = member(delivery, "outcome") === "throw";
    const before = runs;
    await deliver(id);
    effects.push(runs > before ? "run" : "skip");
  }
  return effects;
}
