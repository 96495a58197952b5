/**
 * Runs a part whose record has `encryptedParent`, which release 0.22.0 was the first to write.
 *
 * The job `letter` has a marked field, and the key has 32 zero bytes. Its publisher has listed one
 * part, which has no marked field, and is due an hour later on the queue `pages`.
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
import { bytes, text } from "../../fixtures/bytes.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import entries from "./stored_encrypted_parent.json" with { type: "json" };

const LETTER = "urn:babel:letters:read";
const PAGE = "urn:babel:letters:page";
const PART_DUE_AT_MS = 1_800_003_600_000;
const RESULT = "Dear ada@example.com";

for (
  const { worker, handlesParent, outcome } of [
    { worker: "with the parent's handler", handlesParent: true, outcome: "encrypted" },
    { worker: "without the parent's handler", handlesParent: false, outcome: "in clear" },
  ]
) {
  test(`a worker ${worker} stores the result of 0.22.0's listed part ${outcome}`, async () => {
    const store = new MemoryCompanionStore();
    await store.put(entries.map((entry) => ({ ...entry, data: bytes(entry.data) })));
    const clock = fakeClock(PART_DUE_AT_MS);
    const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(store) });
    const schemas = mapProvider({
      [LETTER]: { properties: { email: { "x-gdpr-sensitive": true } } },
    });
    bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
    const jobs = new Jobs(bq).handle(PAGE, () => RESULT);
    if (handlesParent) jobs.handle(LETTER, () => {});
    try {
      void bq.run({ queue: "pages" });
      // WebCrypto works in real time, so no amount of fake time is sure to be enough.
      await eventually(async () => {
        await clock.advance(100);
        return (await jobs.status("letter"))?.parts?.ended === 1;
      });

      assert.equal((await jobs.parts("letter"))[0]!.result, RESULT);
      const records = await store.list("jobs memory:", { max: 10 });
      assert.equal(records.some(({ data }) => text(data).includes(RESULT)), !handlesParent);
    } finally {
      await advanceUntilSettled(bq.close(), clock);
    }
  });
}
