/**
 * Opens job records with encrypted results and progress, which release 0.20.0 was the first to
 * write. The key has 32 zero bytes.
 *
 * - `letter` is done.
 * - `restarted` waits again, and has its earlier result in `previous`.
 * - The part of `waiting` has an expiry that older releases cannot read.
 * - The part of `joined` has a plain expiry again.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import { fakeClock } from "@bq/core/testing";
import { decodeRecord } from "../../../features/jobs/record_format.ts";
import { Sealed } from "../../../features/jobs/sealed.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import entries from "./stored_sealed.json" with { type: "json" };

const RESULT = "Dear ada@example.com";

test("the encrypted results and progress stored by 0.20.0 can be read with their key", async () => {
  const store = new MemoryCompanionStore();
  await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
  const clock = fakeClock(1_800_000_000_000);
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(store) });
  bq.use(gdpr({ schemas: mapProvider({}), cipher: new AesGcmCipher(new Uint8Array(32)) }));
  const jobs = new Jobs(bq);
  try {
    assert.equal(await jobs.result("letter"), RESULT);
    assert.deepEqual((await jobs.status("letter"))?.progress, { to: "ada@example.com" });
    assert.equal((await jobs.parts("waiting"))[0]!.result, RESULT);
    assert.equal((await jobs.parts("joined"))[0]!.result, RESULT);
  } finally {
    await bq.close();
  }
});

test("a restarted job stored by 0.20.0 has its earlier result, encrypted and without an error", () => {
  const { data } = entries.find(({ id }) => id.endsWith(" restarted"))!;
  const { result, error } = decodeRecord(bytes(data))!.previous!;
  assert.ok(result instanceof Sealed, `the result is ${JSON.stringify(result)}`);
  assert.equal(error, undefined);
});
