/**
 * Tests how `bq import` treats timers, dropped jobs, and files that are not exports
 * (`features/operations/changing/import.ts`). A `crew` shares one broker and one companion between
 * the command and its clients, whose queue is `orders`. A job is _restored_ if its message is
 * dropped and then imported again. A _parent_ is a job that waits for other jobs.
 *
 * @module
 * @level short
 */

import { Jobs } from "@bq/core/jobs";
import { planImport } from "@bq/core/operations";
import assert from "node:assert/strict";
import { assertExitCode, valuesIn } from "./command.ts";
import { type Crew, crewTest, DAY_MS } from "./crew.ts";
import { ORDER } from "./shop.ts";

async function timerIdsOn(crew: Crew, queue: string): Promise<string[]> {
  return valuesIn(assertExitCode(await crew.bq(`timers list ${queue} --json`))).map(({ id }) => id);
}

/** Publishes the job `invoice` for tomorrow, and drops its timer into `kept.ndjson`. */
async function dropDelayedJob(crew: Crew): Promise<Jobs> {
  const jobs = new Jobs(crew.client());
  await jobs.publish(ORDER, {}, { messageId: "invoice", delayMs: DAY_MS });
  assertExitCode(await crew.bq("timers drop orders --keep kept.ndjson --yes"));
  return jobs;
}

async function warningsFor(crew: Crew, line: string): Promise<string> {
  const { warnings = [] } = await planImport(crew.client(), () => [line], { queue: "orders" });
  return warnings.join("\n");
}

crewTest(
  "importing a timer fails if its id exists on another queue, but later lines are imported",
  async (crew) => {
    const client = crew.client();
    const existingId = await client.publish(ORDER, {}, { delayMs: DAY_MS, cancelable: true });
    const cancelledId = await client.publish(ORDER, {}, { delayMs: 2 * DAY_MS, cancelable: true });
    const lines = assertExitCode(await crew.bq("timers export orders")).stdout.split("\n");
    await client.cancel(cancelledId);

    const plan = await planImport(client, () => lines, { queue: "sandbox" });
    // The low rate puts each line in its own batch.
    const { done, failed, error } = await plan.apply({ rate: 4 });

    assert.match(String(plan.warnings), /Cannot import 1 of the cancelable timers/);
    assert.match(String(error), /Cannot import 1 of the cancelable timers/);
    assert.deepEqual({ done, failed }, { done: 1, failed: 1 });
    assert.deepEqual(await timerIdsOn(crew, "sandbox"), [cancelledId]);
    assert.deepEqual(await timerIdsOn(crew, "orders"), [existingId]);
  },
);

crewTest("a restored job is waiting, and cancel() removes its timer", async (crew) => {
  const jobs = await dropDelayedJob(crew);

  assertExitCode(await crew.bq("import kept.ndjson --yes"));

  const status = await jobs.status("invoice");
  assert.equal(status?.state, "waiting");
  assert.equal(status?.error, undefined);
  await jobs.cancel("invoice");
  assert.deepEqual(await timerIdsOn(crew, "orders"), []);
});

crewTest("a dropped job stays failed if it is imported into another queue", async (crew) => {
  const jobs = await dropDelayedJob(crew);

  assertExitCode(await crew.bq("import kept.ndjson --queue sandbox --yes"));

  assert.equal((await jobs.status("invoice"))?.state, "failed");
});

crewTest("a restored parent waits for its part again", async (crew) => {
  const jobs = new Jobs(crew.client());
  await jobs.publish(ORDER, {}, { messageId: "report", after: [{ message: ORDER, data: {} }] });
  assertExitCode(await crew.bq("timers drop orders --keep kept.ndjson --yes"));

  assertExitCode(await crew.bq("import kept.ndjson --yes"));

  const { state, parts } = (await jobs.status("report"))!;
  assert.equal(state, "waiting");
  assert.deepEqual(parts, { total: 1, ended: 0, failed: 0 });
});

crewTest("the plan warns if a line has no queue and its body is not an envelope", async (crew) => {
  const envelope = JSON.stringify({ job: ORDER, data: {}, meta: { schema_version: 1 } });
  assert.match(await warningsFor(crew, '{"to":"Ada","body":"Hello"}'), /plain data/);
  assert.doesNotMatch(await warningsFor(crew, '{"queue":"orders","body":"Hello"}'), /plain data/);
  assert.doesNotMatch(await warningsFor(crew, JSON.stringify({ body: envelope })), /plain data/);
});

crewTest("import refuses the output of dlq ls --json, but not an export", async (crew) => {
  await crew.client().publish(ORDER, {}, { queue: "orders.dlq" });
  const listing = assertExitCode(await crew.bq("dlq ls orders.dlq --json")).stdout;
  const exported = assertExitCode(await crew.bq("export orders.dlq")).stdout;

  await assert.rejects(warningsFor(crew, listing), /from a listing.*'bq export'/);
  assert.doesNotMatch(await warningsFor(crew, exported), /from a listing/);
});

crewTest(
  "a dead letter after the sample still shows that its queue needs no worker",
  async (crew) => {
    const lineOf = (queue: string) => JSON.stringify({ body: JSON.stringify({ meta: { queue } }) });
    const lines = [...Array(20).fill(lineOf("mail")), lineOf("orders")];

    for (const [queue, needsWorker] of [["orders.dlq", false], ["orders", true]] as const) {
      const { consumers = {} } = await planImport(crew.client(), () => lines, { queue });
      assert.equal(queue in consumers, needsWorker);
    }
  },
);

crewTest("an export line with thousands of escapes is read as one value", async (crew) => {
  const text = '\\"},{'.repeat(5_000);
  await crew.client().publish(ORDER, { text });
  assertExitCode(await crew.bq("export orders --out orders.ndjson"));

  assertExitCode(await crew.bq("import orders.ndjson --queue copy --yes"));

  const copies = valuesIn(assertExitCode(await crew.bq("export copy")));
  assert.deepEqual(copies.map(({ body }) => JSON.parse(body).data), [{ text }]);
});
