/**
 * Tests `transports/sqs/` on moto, a second SQS emulator: the shared transport suite, the decision
 * table in `table.ts`, and the size limit of 1 MiB.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { testTransport } from "@bq/core/testing";
import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { withFixture } from "./fixture.ts";
import { FEATURES, sqsHarness } from "./harness.ts";
import { groupTest, tableTests } from "./table.ts";

const ignore = await absentSqs({ kind: "moto" });
const moto = brokerOfFile(ignore, () => startSqs({ kind: "moto" }));

const SLOW = "moto is too slow for so many messages within the suite's timeout; ElasticMQ runs it";
const skip = {
  "of 500 messages with failing handlers none is lost and none ends twice": SLOW,
  "a worker that is stopped and one that takes over handle every message, none twice": SLOW,
  "redrive runs twice at once and moves each record once": SLOW,
  "a call that is larger than the publish window is confirmed whole": SLOW,
};

testTransport(
  (name, fn) => test(name, fn, { ignore }),
  "moto",
  () => sqsHarness(moto()),
  // moto accepts a stale receipt handle, so the test cannot force a lease to expire.
  { ...FEATURES, expireLease: false, bodyBytes: 1_000_000, skip },
);
tableTests("moto", () => moto().url, ignore);
groupTest("moto", () => moto().url, ignore);

test(
  "moto: batches are split at 1 MiB, and a larger message is refused before the request",
  async () => {
    await withFixture(moto().url, async (fixture) => {
      // The first two messages fill one batch exactly, so the third starts another. The fourth is
      // one byte too large, and the fifth needs a whole batch.
      const sizes = [524_288, 524_288, 1, 1_048_577, 1_048_576];
      const messages = sizes.map((size) => ({ body: new Uint8Array(size).fill(0x61) }));
      const outcomes = await (await fixture.transport()).publish(fixture.queue, messages);
      const [refused] = outcomes.filter((outcome) => outcome.status !== "confirmed");
      assert.match(refused!.error.message, /1048577 bytes, limit 1048576/);
      assert.deepEqual(
        fixture.inputsOf("SendMessageBatch").map(({ Entries }) => (Entries as []).length),
        [2, 1, 1],
      );
      assert.deepEqual(await fixture.peer.size(fixture.queue), {
        ready: 4,
        delayed: 0,
        inFlight: 0,
      });
    });
  },
  { ignore },
);
