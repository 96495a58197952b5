/**
 * Tests how a worker settles each kind of message on a real Artemis
 * (`transports/artemis/policy.ts`). The cases are defined in `decision_table.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { messageOfKind, testDecisionTable } from "./decision_table.ts";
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
  "artemis: if a dead letter cannot be written, close() requeues the message without counting a delivery",
  async () => {
    for (const kind of ["fails", "poison", "gated"] as const) {
      await withFixture(broker().url, async (fixture) => {
        const { body, ...rest } = messageOfKind(kind);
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
        const requeued = { body: nativeText(native), deliveryCount: native.delivery_count ?? 0 };
        assert.deepEqual(
          requeued,
          { body, deliveryCount: 0 },
          `the '${kind}' message was requeued as ${JSON.stringify(requeued)}`,
        );
      });
    }
  },
  { ignore },
);
