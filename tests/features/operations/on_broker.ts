/**
 * Shared tests that run every operation (`features/operations/`) on one broker, in the order in
 * which an operator might use them. Each transport's tests call them with their own harness.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import * as operations from "@bq/core/operations";
import type { TransportHarness } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { bodiesOn, deadLetterBody, idsOn, redrivenBody, URN } from "./records.ts";

const { diagnose, exportMessages, groups, mergePatch, search, stats, trace } = operations;
const { planDrop, planEdit, planImport, planRedrive } = operations;
/** Allows an operation to read a queue by receiving its messages, if the broker cannot peek. */
const receive = true;
/** Returns JSON whose numbers would change if an operation parsed and re-encoded them. */
const dataOfShop = (shop: number): string => `{"shop":${shop},"n":12345678901234567890,"r":1.0}`;

/** Registers the test of all operations on the broker of a harness. */
export function testOperations(
  name: string,
  createHarness: () => TransportHarness | Promise<TransportHarness>,
  ignore = false,
): void {
  test(`${name}: every operation works, and keeps bytes, headers and key`, async () => {
    const harness = await createHarness();
    const bq = new BabelQueue(harness.transport());
    try {
      await assertEveryOperationWorks(bq, await harness.queue());
    } finally {
      await bq.close();
      await harness.close?.();
    }
  }, { ignore });

  test(
    `${name}: an export either includes a delayed message, or warns that it is omitted`,
    async () => {
      const harness = await createHarness();
      const warnings: string[] = [];
      const bq = new BabelQueue(harness.transport(), {
        onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
      });
      try {
        const queue = await harness.queue();
        const delayedId = await bq.publish(URN, {}, { queue, delayMs: 600_000 }).catch((error) => {
          assert.equal(error.code, "unsupported");
        });
        if (delayedId === undefined) return;
        await eventually(async () => (await bq.size(queue)).delayed === 1);
        const lines = await Array.fromAsync(exportMessages(bq, queue, { receive }));
        const omissionWarnings = warnings.filter((text) =>
          /omits the delayed messages .* \(currently 1 for /.test(text)
        );
        assert.equal(
          lines.length + omissionWarnings.length,
          1,
          `exported ${lines.length} messages, with the warnings ${JSON.stringify(warnings)}`,
        );
      } finally {
        await bq.close();
        await harness.close?.();
      }
    },
    { ignore },
  );
}

async function assertEveryOperationWorks(bq: BabelQueue, queue: string): Promise<void> {
  const dlq = bq.internals.deadLetterQueueOf(queue);
  const { capabilities } = bq.transport;
  const headers = capabilities.headers ? { tenant: "acme" } : {};
  const key = capabilities.keys ? { key: "k1" } : {};
  const bodies = [0, 1, 2, 3].map((n) =>
    deadLetterBody(`m${n}`, {
      queue,
      trace: "t",
      data: dataOfShop(n),
      block: { error: `late by ${n} s` },
    })
  );
  for (const body of [...bodies, "not json"]) {
    await bq.publishRaw(dlq, bytes(body), { headers, ...key });
  }
  const assertApplies = async (
    planning: Promise<operations.Plan>,
    count: number,
  ): Promise<void> => {
    const plan = await planning;
    if (bq.transport.name === "kafka" && plan.action !== "import") {
      assert.match(plan.notes.join(), /republished.*only commits/);
    }
    const report = await plan.apply();
    assert.deepEqual(report, { done: count, total: count, failed: 0, stopped: false });
  };
  const exportLines = async (from: string): Promise<string[]> =>
    (await Array.fromAsync(exportMessages(bq, from, { receive }))).sort();

  // Inspect the five dead letters.
  await eventually(async () =>
    assert.equal((await stats(bq, { queues: [queue] }))[0]!.deadLetters, 5)
  );
  const findings = await diagnose(bq, { queues: [queue] });
  assert.ok(findings.some(({ check }) => check === "deadLetters"), JSON.stringify(findings));
  const causes = (await groups(bq, dlq, { receive })).groups;
  assert.deepEqual(causes.map(({ error, count }) => ({ error, count })), [
    { error: "late by <n> s", count: 4 },
    { error: "the body is no JSON object", count: 1 },
  ]);
  const originalLines = await exportLines(dlq);
  await assertWarnsAboutTargets(bq, queue, dlq);

  // Redrive m2 unchanged, and m1 with edited data. Both keep their headers and key.
  await assertApplies(planRedrive(bq, dlq, { where: "data.shop:2", receive }), 1);
  const [toEdit] = await Array.fromAsync(search(bq, dlq, { where: "id:m1", receive }));
  const change: operations.EditOptions["change"] = (data) => mergePatch(data, { shop: 9 });
  await assertApplies(planEdit(bq, dlq, { where: `ref:${toEdit!.ref}`, change, receive }), 1);
  assert.deepEqual((await bodiesOn(bq, queue)).sort(), [
    redrivenBody("m2", { queue, trace: "t", data: dataOfShop(2) }),
    redrivenBody("m1", { queue, trace: "t", data: dataOfShop(9) }),
  ]);
  const original = JSON.parse(originalLines[0]!);
  assert.deepEqual(original.headers, headers);
  assert.equal(original.key, capabilities.keys ? "k1" : undefined);
  for (const line of await exportLines(queue)) {
    const redriven = JSON.parse(line);
    assert.deepEqual(redriven.headers, headers);
    assert.deepEqual(redriven.key, original.key);
  }

  // A trace searches a queue and its dead-letter queue.
  const traced = await trace(bq, "t", { queues: [queue], receive });
  assert.deepEqual(traced.map(({ id }) => id).sort(), ["m0", "m1", "m2", "m3"]);
  // The dead-letter queue of a dead-letter queue does not exist, so this finds only m0 and m3.
  assert.equal((await trace(bq, "t", { queues: [dlq], receive })).length, 2);

  // Drop the other three dead letters, and restore all five from the first export.
  const droppedLines: string[] = [];
  await assertApplies(
    planDrop(bq, dlq, { keep: (lines) => droppedLines.push(...lines), receive }),
    3,
  );
  assert.deepEqual(droppedLines.sort(), originalLines.filter((line) => !/"id":"m[12]"/.test(line)));
  await eventually(async () => assert.deepEqual(await idsOn(bq, dlq), []));
  await assertApplies(planImport(bq, () => originalLines), 5);
  assert.deepEqual(await exportLines(dlq), originalLines);
}

/** Asserts that a redrive plan warns if its target queue is mistyped, or has no consumer. */
async function assertWarnsAboutTargets(bq: BabelQueue, queue: string, dlq: string): Promise<void> {
  const { name, forTools } = bq.transport;
  const mistypedPlan = await planRedrive(bq, dlq, { toQueue: `x${queue}`, receive });
  assert.match(mistypedPlan.warnings.join(), /does not exist|does not list the queue/);
  assert.match(mistypedPlan.warnings.join(), /The nearest name is/);
  if (name !== "memory") {
    assert.match(mistypedPlan.location.text, /at (127\.0\.0\.1|localhost):\d+/);
  }
  const { consumers, warnings } = await planRedrive(bq, dlq, { receive });
  assert.deepEqual(consumers, { [queue]: forTools?.useOf ? 0 : null });
  if (forTools?.useOf) assert.match(warnings.join(), /No running worker was found|does not exist/);
}

/**
 * Drops, imports and redrives the single message that the broker itself has moved from `queue` to
 * `dlq`. Asserts that the message keeps its `reason` and its exported line throughout.
 */
export async function undoAndRedrive(
  transport: Transport,
  dlq: string,
  queue: string,
  reason: string,
): Promise<void> {
  const bq = new BabelQueue(transport);
  const exportLines = (): Promise<string[]> =>
    Array.fromAsync(exportMessages(bq, dlq, { receive }));
  try {
    const originalLines = await exportLines();
    const [{ deadLetter }] = await Array.fromAsync(search(bq, dlq, { receive })) as [
      operations.FoundMessage,
    ];
    assert.equal(deadLetter?.reason, reason);
    assert.equal(deadLetter?.originalQueue, queue);
    const droppedLines: string[] = [];
    await (await planDrop(bq, dlq, { keep: (lines) => droppedLines.push(...lines), receive }))
      .apply();
    assert.deepEqual(droppedLines, originalLines);
    assert.equal((await (await planImport(bq, () => droppedLines)).apply()).done, 1);
    await eventually(async () => assert.deepEqual(await exportLines(), originalLines));
    const plan = await planRedrive(bq, dlq, { where: `reason:${reason}`, receive });
    assert.deepEqual(plan.targets, { [queue]: 1 });
    assert.equal((await plan.apply()).done, 1);
  } finally {
    await bq.close();
  }
}
