/**
 * A redrive on a broker where several groups read one topic.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { planDrop, planImport, planRedrive } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import type { Transport } from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { deadLetterBody } from "./records.ts";

const URN = "urn:babel:orders:created";
const PATIENT = { timeoutMs: 90_000 };

/**
 * Lets the group `billing` fail beside the group `mail`, and redrives.
 *
 * @param transportOf Makes a transport in a group; without one, in the default group.
 */
export async function redriveInGroups(
  queue: string,
  transportOf: (group?: string) => Transport,
): Promise<void> {
  const options = { queue, maxAttempts: 1, deadLetter: true, onEvent(): void {} };
  const dlq = `${queue}.dlq`;
  const handled = { billing: [] as unknown[], mail: [] as unknown[] };
  let isMended = false;
  const workers = (["billing", "mail"] as const).map((group) => {
    const worker = new BabelQueue(transportOf(group), options);
    worker.handle(URN, ({ n }) => {
      if (group === "billing" && !isMended) throw new Error("down");
      handled[group].push(n);
    });
    return worker;
  });
  const heard: string[] = [];
  const tool = new BabelQueue(transportOf("billing"));
  const stranger = new BabelQueue(transportOf(), {
    onEvent: (event) => void (event.type === "warning" && heard.push(event.message)),
  });
  const runs = workers.map((worker) => worker.run());
  try {
    for (const worker of workers) {
      await worker.connect();
      await eventually(
        async () => (await worker.transport.forTools!.useOf!(queue)).consumers === 1,
        PATIENT,
      );
    }
    for (const n of [1, 2, 3, 4]) await tool.publish(URN, { n }, { queue, key: "k" });
    await eventually(async () => (await tool.size(dlq)).ready === 4, PATIENT);
    isMended = true;
    assert.match(
      (await planRedrive(stranger, dlq)).warnings.join(),
      /4 of the plan's messages failed in the \w+ 'billing', but this client reads as 'babelqueue'/,
    );

    assert.match(
      (await planDrop(stranger, dlq, { where: "data.n:4" })).warnings.join(),
      /To reach the plan's messages, this operation will republish another \w+'s dead letters/,
    );

    // The first three are written again behind the last, and must keep the name of their group.
    const kept: string[] = [];
    const keep = (lines: readonly string[]): number => kept.push(...lines);
    assert.equal((await (await planDrop(tool, dlq, { where: "data.n:4", keep })).apply()).done, 1);
    // While a group rebalances, its consumers are unknown.
    const plan = await eventually(async () => {
      const plan = await planRedrive(tool, dlq, { where: "data.n:1,2" });
      assert.deepEqual([plan.groups, plan.consumers, plan.warnings], [{ billing: 2 }, {
        [queue]: 1,
      }, []]);
      return plan;
    }, PATIENT);
    assert.equal((await plan.apply()).done, 2);
    assert.equal((await (await planRedrive(tool, dlq, { everyGroup: true })).apply()).done, 1);
    await eventually(() => handled.billing.length === 3 && handled.mail.length >= 5, PATIENT);
    assert.deepEqual(handled.billing.sort(), [1, 2, 3]);
    assert.deepEqual(handled.mail.sort(), [1, 2, 3, 3, 4]);
    if (tool.transport.forTools!.groups!.passedBy) {
      await assert.rejects(
        planRedrive(stranger, dlq),
        /would run twice, because the group 'billing' has already taken them\..* use group=billing/,
      );
    }

    assert.deepEqual((await planImport(tool, () => kept, { queue })).groups, { billing: 1 });
    await (await planImport(tool, () => kept)).apply();
    await eventually(async () =>
      assert.deepEqual((await planRedrive(tool, dlq)).groups, { billing: 1 })
    );
    await tool.publishRaw(dlq, bytes(deadLetterBody("m", { queue })));
    await eventually(async () =>
      assert.match(
        (await planRedrive(tool, dlq)).warnings.join(),
        /1 of the plan's messages, there is no record of which/,
      )
    );
    // A run republishes the letters of `billing` that it skips.
    const doublings = (): number =>
      heard.filter((text) => /will see both the originals and the copies/.test(text)).length;
    await redrive(stranger, dlq, { select: () => false });
    assert.equal(doublings(), 1);
    await redrive(stranger, dlq);
    assert.equal(doublings(), 1);
    assert.match(
      heard.join(),
      /as the \w+ 'babelqueue', but is moving messages that failed in 'billing'/,
    );
  } finally {
    await Promise.all([...workers, tool, stranger].map((client) => client.close()));
    await Promise.all(runs);
  }
}
