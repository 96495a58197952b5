/**
 * Every row of the contract's decision table for Artemis, on a real broker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { sent, testDecisionTable } from "./decision_table.ts";
import { nativeText, withFixture } from "./fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

testDecisionTable((name, fn) => test(name, fn, { ignore }), {
  name: "artemis",
  url: () => broker().url,
  keepsCount: true,
  async count(transport, queue) {
    const { ready, delayed, inFlight } = await transport.size(queue);
    return ready + delayed + inFlight;
  },
});

test(
  "artemis, decision table: a record that cannot be written keeps the message, uncounted",
  async () => {
    for (const message of ["fails", "poison", "gated"] as const) {
      await withFixture(broker().url, async (fixture) => {
        const { body, ...rest } = sent(message);
        await fixture.peer.send(fixture.queue, { body, ...rest });
        await fixture.forbidDead();
        const { bq, seen } = fixture.client({ deadLetter: true, maxAttempts: 1 });
        bq.handle(SAMPLE_URN, () => {
          throw new Error("fails");
        });
        const run = bq.run();
        await eventually(() => seen.of("writeFailed").length >= 2);
        await bq.close();
        await run;
        const [native = {}] = await fixture.peer.receive(fixture.queue);
        assert.deepEqual([nativeText(native), native.delivery_count ?? 0], [body, 0], message);
      });
    }
  },
  { ignore },
);
