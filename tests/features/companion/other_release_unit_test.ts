/**
 * Tests that a client and a companion of incompatible releases refuse each other
 * (`runtime/delivery/companion_link.ts`). Up to 0.21.0, neither of them had a `linkVersion`.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { type Companion, memoryCompanion } from "@bq/core/companion";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { test } from "../../fixtures/harness.ts";

const REFUSAL = { code: "invalid_option", message: /Install the same release/ };

const olderCompanion = { attach: () => assert.fail("it was attached") } as unknown as Companion;

test("new BabelQueue() refuses a companion of an older release", () => {
  assert.throws(() => new BabelQueue(memory(), { companion: olderCompanion }), REFUSAL);
});

test("run() rejects if `companion: true` selects a companion of an older release", async () => {
  const transport = withOverrides(memory(), {
    forCompanion: { ownCompanion: () => Promise.resolve(olderCompanion) },
  });
  await using bq = new BabelQueue(transport, { companion: true, onEvent() {} });
  bq.handle("urn:babel:orders:created", () => {});
  await assert.rejects(bq.run(), REFUSAL);
});

test("a companion refuses a client of an older release", () => {
  const olderClient = { transport: memory() };
  assert.throws(() => memoryCompanion().attach(olderClient), REFUSAL);
});
