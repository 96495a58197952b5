/**
 * A shared test of redrives on Kafka and Pulsar, where several consumer groups or subscriptions
 * read one topic (`features/operations/changing/` and `features/redrive/`).
 *
 * A dead letter records the group in which it failed. By default, only that group handles the
 * message again after a redrive.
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
const BROKER_WAIT = { timeoutMs: 90_000 };

/**
 * Lets four messages fail in the group `billing` and succeed in `mail`. Then asserts which groups
 * receive them after a redrive, and which warnings an operator in another group gets.
 *
 * @param transportOf Creates a transport in the given group, or else in the default group.
 */
export async function redriveInGroups(
  queue: string,
  transportOf: (group?: string) => Transport,
): Promise<void> {
  const options = { queue, maxAttempts: 1, deadLetter: true, onEvent(): void {} };
  const dlq = `${queue}.dlq`;
  const handled = { billing: [] as unknown[], mail: [] as unknown[] };
  let isFixed = false;
  const workers = (["billing", "mail"] as const).map((group) => {
    const worker = new BabelQueue(transportOf(group), options);
    worker.handle(URN, ({ n }) => {
      if (group === "billing" && !isFixed) throw new Error("down");
      handled[group].push(n);
    });
    return worker;
  });
  const outsiderWarnings: string[] = [];
  const operator = new BabelQueue(transportOf("billing"));
  const outsider = new BabelQueue(transportOf(), {
    onEvent: (event) => void (event.type === "warning" && outsiderWarnings.push(event.message)),
  });
  const runs = workers.map((worker) => worker.run());
  try {
    for (const worker of workers) {
      await worker.connect();
      await eventually(
        async () => (await worker.transport.forTools!.useOf!(queue)).consumers === 1,
        BROKER_WAIT,
      );
    }
    for (const n of [1, 2, 3, 4]) await operator.publish(URN, { n }, { queue, key: "k" });
    await eventually(async () => (await operator.size(dlq)).ready === 4, BROKER_WAIT);
    isFixed = true;

    // The outsider is in the default group, so its plans warn about the dead letters of `billing`.
    assert.match(
      (await planRedrive(outsider, dlq)).warnings.join(),
      /4 of the plan's messages failed in the \w+ 'billing', but this client reads as 'babelqueue'/,
    );

    assert.match(
      (await planDrop(outsider, dlq, { where: "data.n:4" })).warnings.join(),
      /To reach the plan's messages, this operation will republish another \w+'s dead letters/,
    );

    // Dropping message 4 republishes the first three, which must keep their group's name.
    const droppedLines: string[] = [];
    const keep = (lines: readonly string[]): number => droppedLines.push(...lines);
    assert.equal(
      (await (await planDrop(operator, dlq, { where: "data.n:4", keep })).apply()).done,
      1,
    );
    // While a group rebalances, its consumers are unknown.
    const plan = await eventually(async () => {
      const plan = await planRedrive(operator, dlq, { where: "data.n:1,2" });
      assert.deepEqual(plan.groups, { billing: 2 });
      assert.deepEqual(plan.consumers, { [queue]: 1 });
      assert.deepEqual(plan.warnings, []);
      return plan;
    }, BROKER_WAIT);

    // Messages 1 and 2 return only to `billing`. Message 3 goes to every group, so `mail` handles
    // it a second time.
    assert.equal((await plan.apply()).done, 2);
    assert.equal((await (await planRedrive(operator, dlq, { everyGroup: true })).apply()).done, 1);
    await eventually(() => handled.billing.length === 3 && handled.mail.length >= 5, BROKER_WAIT);
    assert.deepEqual(handled.billing.sort(), [1, 2, 3]);
    assert.deepEqual(handled.mail.sort(), [1, 2, 3, 3, 4]);
    if (operator.transport.forTools!.groups!.passedBy) {
      await assert.rejects(
        planRedrive(outsider, dlq),
        /would run twice, because the group 'billing' has already taken them\..* use group=billing/,
      );
    }

    // Message 4 keeps its group when it is imported again.
    assert.deepEqual((await planImport(operator, () => droppedLines, { queue })).groups, {
      billing: 1,
    });
    await (await planImport(operator, () => droppedLines)).apply();
    await eventually(async () =>
      assert.deepEqual((await planRedrive(operator, dlq)).groups, { billing: 1 })
    );

    // A dead letter that names no group causes a warning.
    await operator.publishRaw(dlq, bytes(deadLetterBody("m", { queue })));
    await eventually(async () =>
      assert.match(
        (await planRedrive(operator, dlq)).warnings.join(),
        /1 of the plan's messages, there is no record of which/,
      )
    );

    // `redrive` republishes the dead letters of `billing` that it skips, and warns of duplicates.
    // The second call skips none, and so does not repeat that warning.
    const countDuplicateWarnings = (): number =>
      outsiderWarnings.filter((text) => /will see both the originals and the copies/.test(text))
        .length;
    await redrive(outsider, dlq, { select: () => false });
    assert.equal(countDuplicateWarnings(), 1);
    await redrive(outsider, dlq);
    assert.equal(countDuplicateWarnings(), 1);
    assert.match(
      outsiderWarnings.join(),
      /as the \w+ 'babelqueue', but is moving messages that failed in 'billing'/,
    );
  } finally {
    await Promise.all([...workers, operator, outsider].map((client) => client.close()));
    await Promise.all(runs);
  }
}
