/**
 * Every operation on one broker, as an operator uses them one after the other.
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
const receive = true;
const data = (shop: number): string => `{"shop":${shop},"n":12345678901234567890,"r":1.0}`;

/** Registers the test of all operations on the broker of a harness. */
export function testOperations(
  name: string,
  make: () => TransportHarness | Promise<TransportHarness>,
  ignore = false,
): void {
  test(`${name}: every operation works, and keeps bytes, headers and key`, async () => {
    const harness = await make();
    const bq = new BabelQueue(harness.transport());
    try {
      await operate(bq, await harness.queue());
    } finally {
      await bq.close();
      await harness.close?.();
    }
  }, { ignore });

  test(`${name}: an export has a delayed message, or warns that it lacks it`, async () => {
    const harness = await make();
    const warnings: string[] = [];
    const bq = new BabelQueue(harness.transport(), {
      onEvent: (event) => void (event.type === "warning" && warnings.push(event.message)),
    });
    try {
      const queue = await harness.queue();
      const delayed = await bq.publish(URN, {}, { queue, delayMs: 600_000 }).catch((error) => {
        assert.equal(error.code, "unsupported");
      });
      if (delayed === undefined) return;
      await eventually(async () => (await bq.size(queue)).delayed === 1);
      const lines = await Array.fromAsync(exportMessages(bq, queue, { receive }));
      const lacks = warnings.filter((text) =>
        /omits the delayed messages .* \(currently 1 for /.test(text)
      );
      assert.equal(lines.length + lacks.length, 1);
    } finally {
      await bq.close();
      await harness.close?.();
    }
  }, { ignore });
}

async function operate(bq: BabelQueue, queue: string): Promise<void> {
  const dlq = bq.internals.deadLetterQueueOf(queue);
  const { capabilities } = bq.transport;
  const headers = capabilities.headers ? { tenant: "acme" } : {};
  const key = capabilities.keys ? { key: "k1" } : {};
  const bodies = [0, 1, 2, 3].map((n) =>
    deadLetterBody(`m${n}`, {
      queue,
      trace: "t",
      data: data(n),
      block: { error: `late by ${n} s` },
    })
  );
  for (const body of [...bodies, "not json"]) {
    await bq.publishRaw(dlq, bytes(body), { headers, ...key });
  }
  const applied = async (planning: Promise<operations.Plan>, count: number): Promise<void> => {
    const plan = await planning;
    if (bq.transport.name === "kafka" && plan.action !== "import") {
      assert.match(plan.notes.join(), /republished.*only commits/);
    }
    const report = await plan.apply();
    assert.deepEqual(report, { done: count, total: count, failed: 0, stopped: false });
  };
  const exported = async (from: string): Promise<string[]> =>
    (await Array.fromAsync(exportMessages(bq, from, { receive }))).sort();

  await eventually(async () =>
    assert.equal((await stats(bq, { queues: [queue] }))[0]!.deadLetters, 5)
  );
  const findings = await diagnose(bq, { queues: [queue] });
  assert.ok(findings.some(({ check }) => check === "deadLetters"), JSON.stringify(findings));
  const causes = (await groups(bq, dlq, { receive })).groups;
  assert.deepEqual(causes.map(({ error, count }) => [error, count]), [
    ["late by <n> s", 4],
    ["the body is no JSON object", 1],
  ]);
  const before = await exported(dlq);
  await assertTargetsChecked(bq, queue, dlq);

  await applied(planRedrive(bq, dlq, { where: "data.shop:2", receive }), 1);
  const [one] = await Array.fromAsync(search(bq, dlq, { where: "id:m1", receive }));
  const change: operations.EditOptions["change"] = (data) => mergePatch(data, { shop: 9 });
  await applied(planEdit(bq, dlq, { where: `ref:${one!.ref}`, change, receive }), 1);
  assert.deepEqual((await bodiesOn(bq, queue)).sort(), [
    redrivenBody("m2", { queue, trace: "t", data: data(2) }),
    redrivenBody("m1", { queue, trace: "t", data: data(9) }),
  ]);
  const beside = JSON.parse(before[0]!);
  assert.deepEqual(beside.headers, headers);
  for (const line of await exported(queue)) {
    assert.deepEqual([JSON.parse(line).headers, JSON.parse(line).key], [headers, beside.key]);
  }
  const traced = await trace(bq, "t", { queues: [queue], receive });
  assert.deepEqual(traced.map(({ id }) => id).sort(), ["m0", "m1", "m2", "m3"]);
  // The dead-letter queue of a dead-letter queue does not exist.
  assert.equal((await trace(bq, "t", { queues: [dlq], receive })).length, 2);

  const kept: string[] = [];
  await applied(planDrop(bq, dlq, { keep: (lines) => kept.push(...lines), receive }), 3);
  assert.deepEqual(kept.sort(), before.filter((line) => !/"id":"m[12]"/.test(line)));
  await eventually(async () => assert.deepEqual(await idsOn(bq, dlq), []));
  await applied(planImport(bq, () => before), 5);
  assert.deepEqual(await exported(dlq), before);
}

/** Nobody consumes the queue, and a name with a slip does not exist. */
async function assertTargetsChecked(bq: BabelQueue, queue: string, dlq: string): Promise<void> {
  const { name, forTools } = bq.transport;
  const astray = await planRedrive(bq, dlq, { toQueue: `x${queue}`, receive });
  assert.match(astray.warnings.join(), /does not exist|does not list the queue/);
  assert.match(astray.warnings.join(), /The nearest name is/);
  if (name !== "memory") assert.match(astray.location.text, /at (127\.0\.0\.1|localhost):\d+/);
  const { consumers, warnings } = await planRedrive(bq, dlq, { receive });
  assert.deepEqual(consumers, { [queue]: forTools?.useOf ? 0 : null });
  if (forTools?.useOf) assert.match(warnings.join(), /No running worker was found|does not exist/);
}

/**
 * Looks at the one message that the broker has moved from `queue` to `dlq`, drops it, imports it and redrives it.
 * Its cause and its line stay the same all the way.
 */
export async function undoAndRedrive(
  transport: Transport,
  dlq: string,
  queue: string,
  reason: string,
): Promise<void> {
  const bq = new BabelQueue(transport);
  const exported = (): Promise<string[]> => Array.fromAsync(exportMessages(bq, dlq, { receive }));
  try {
    const before = await exported();
    const [{ deadLetter }] = await Array.fromAsync(search(bq, dlq, { receive })) as [
      operations.FoundMessage,
    ];
    assert.deepEqual([deadLetter?.reason, deadLetter?.originalQueue], [reason, queue]);
    const kept: string[] = [];
    await (await planDrop(bq, dlq, { keep: (lines) => kept.push(...lines), receive })).apply();
    assert.deepEqual(kept, before);
    assert.equal((await (await planImport(bq, () => kept)).apply()).done, 1);
    await eventually(async () => assert.deepEqual(await exported(), before));
    const plan = await planRedrive(bq, dlq, { where: `reason:${reason}`, receive });
    assert.deepEqual(plan.targets, { [queue]: 1 });
    assert.equal((await plan.apply()).done, 1);
  } finally {
    await bq.close();
  }
}
