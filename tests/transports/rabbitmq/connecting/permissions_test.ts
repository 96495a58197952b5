/**
 * The table of permissions in the guide, with users that have nothing more.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { quorumDelayQueueOf } from "@bq/rabbitmq";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, ONE_MESSAGE, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const NONE = "^$";
const EXCHANGE = "^amq\\.default$";

/** Makes a user, and returns its URL. */
async function user(configure: string, write: string, read: string): Promise<string> {
  const name = crypto.randomUUID();
  await broker().ctl("add_user", name, "secret");
  await broker().ctl("set_permissions", name, configure, write, read);
  return broker().url.replace("guest:guest", `${name}:secret`);
}

it("a publisher needs only to write to the default exchange", async ({ admin, client, queue, transport }) => {
  await admin.declare(queue);
  const { bq } = client({}, transport({ url: await user(NONE, EXCHANGE, NONE) }));
  await bq.publish(SAMPLE_URN, {});
  assert.equal(await admin.count(queue), 1);
  // Newer brokers answer only a user who has some permission on the queue.
  if (await admin.isAtLeast("4.2.7")) await assert.rejects(bq.size(queue), /ACCESS.REFUSED/);
  else assert.equal((await bq.size(queue)).ready, 1);
});

it("a user who may only read counts, checks and handles, and cannot publish", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await admin.put(queue, SAMPLE_BODY);
  const transport = fixture.transport({ url: await user(NONE, NONE, `^${queue}`) });
  const { bq } = fixture.client({}, transport);
  assert.equal((await bq.size(queue)).ready, 1);
  const queues = [{ queue, deadLetterQueue: `${queue}.dlq` }];
  const findings = await transport.diagnose!({ queues, maxAttempts: 3 });
  assert.deepEqual(findings.filter(({ level }) => level === "error"), []);
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /ACCESS.REFUSED.*amq\.default/);
});

it("a worker with the permissions of the guide declares, delays and writes records", async (fixture) => {
  const { admin, queue } = fixture;
  const url = await user(
    `^${queue}(\\.dlq|\\.delay\\.[0-9]+)?$`,
    EXCHANGE,
    `^${queue}(\\.delay\\.[0-9]+)?$`,
  );
  const options = { maxAttempts: 2, retry: { baseMs: 1_000 }, deadLetter: true };
  const { bq, seen } = fixture.client(options, fixture.transport({ url }));
  bq.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await bq.publish(SAMPLE_URN, {});
  const run = bq.run();
  await seen.waitFor("deadLettered");
  await bq.stop();
  await run;
  assert.deepEqual([seen.of("warning"), seen.of("writeFailed")], [[], []]);
  await eventually(async () => await admin.count(quorumDelayQueueOf(queue, 1_000)) === 0);
});

it("a redrive needs to read the dead-letter queue and to write", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await admin.put(queue, SAMPLE_BODY.replace(/"queue":"[^"]*"/, `"queue":"${queue}"`));
  const worker = fixture.client({ maxAttempts: 1, deadLetter: true }).bq;
  worker.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await worker.consume(ONE_MESSAGE);
  const tool = fixture.transport({ url: await user(NONE, EXCHANGE, `^${queue}\\.dlq$`) });
  assert.equal((await redrive(tool, `${queue}.dlq`)).redriven, 1);
  assert.equal(await admin.count(queue), 1);
});

it("a worker that may declare no delay queue warns once, and delays by itself", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await admin.put(queue, SAMPLE_BODY);
  const url = await user(NONE, EXCHANGE, `^${queue}$`);
  const options = { maxAttempts: 9, retry: { baseMs: 50 }, deadLetter: false };
  const { bq, seen } = fixture.client(options, fixture.transport({ url }));
  let calls = 0;
  bq.handle(SAMPLE_URN, () => {
    if (++calls < 3) throw new Error("boom");
  });
  const run = bq.run();
  await seen.waitFor("handled");
  await bq.stop();
  await run;
  const warnings = seen.of("warning").filter(({ code }) => code === "delayFallback");
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!.message, /wait in the worker.*is not allowed to declare it/);
});
