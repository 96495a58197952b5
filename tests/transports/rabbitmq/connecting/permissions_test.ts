/**
 * Tests that the transport (`transports/rabbitmq/`) needs only the permissions that
 * `docs/brokers/rabbitmq.md` lists.
 *
 * A RabbitMQ user has three permissions: _configure_, _write_ and _read_. Each is a pattern for the
 * names of queues and exchanges.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { rabbitmq } from "@bq/rabbitmq";
import { quorumDelayQueueOf } from "../../../../transports/rabbitmq/publishing/delays.ts";
import { folderWithConfig, runBq } from "../../../cli/command.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { testErasure } from "../../../features/operations/erasure_on_broker.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, ONE_MESSAGE, withFixture } from "../fixture.ts";
import { rabbitmqHarness } from "../harness.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const NONE = "^$";
const DEFAULT_EXCHANGE = "^amq\\.default$";

/** Creates a user who has only the given permissions, and returns a URL with that login. */
async function createUser({ configure = NONE, write = NONE, read = NONE }): Promise<string> {
  const name = crypto.randomUUID();
  await broker().ctl("add_user", name, "secret");
  await broker().ctl("set_permissions", name, configure, write, read);
  return broker().url.replace("guest:guest", `${name}:secret`);
}

it("publish() needs only write permission on the default exchange", async ({ admin, client, queue, transport }) => {
  await admin.declare(queue);
  const { bq } = client({}, transport({ url: await createUser({ write: DEFAULT_EXCHANGE }) }));
  await bq.publish(SAMPLE_URN, {});
  assert.equal(await admin.count(queue), 1);
  // Newer brokers answer only a user who has some permission on the queue.
  if (await admin.isAtLeast("4.2.7")) await assert.rejects(bq.size(queue), /ACCESS.REFUSED/);
  else assert.equal((await bq.size(queue)).ready, 1);
});

it("a read-only user can call size(), diagnose() and consume(), but not publish()", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await admin.put(queue, SAMPLE_BODY);
  const transport = fixture.transport({ url: await createUser({ read: `^${queue}` }) });
  const { bq } = fixture.client({}, transport);
  assert.equal((await bq.size(queue)).ready, 1);

  const queues = [{ queue, deadLetterQueue: `${queue}.dlq` }];
  const findings = await transport.diagnose!({ queues, maxAttempts: 3 });
  assert.deepEqual(findings.filter(({ level }) => level === "error"), []);

  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /ACCESS.REFUSED.*amq\.default/);
});

it("a worker with the documented permissions declares its queues, delays a retry and writes a dead letter", async (fixture) => {
  const { admin, queue } = fixture;
  const url = await createUser({
    configure: `^${queue}(\\.dlq|\\.delay\\.[0-9]+)?$`,
    write: DEFAULT_EXCHANGE,
    read: `^${queue}(\\.delay\\.[0-9]+)?$`,
  });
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
  assert.deepEqual(seen.of("warning"), []);
  assert.deepEqual(seen.of("writeFailed"), []);
  // The count would be null if the worker had not declared the delay queue.
  await eventually(async () => await admin.count(quorumDelayQueueOf(queue, 1_000)) === 0);
});

it("redrive() needs only to read the dead-letter queue and write to the default exchange", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await admin.put(queue, SAMPLE_BODY.replace(/"queue":"[^"]*"/, `"queue":"${queue}"`));
  const worker = fixture.client({ maxAttempts: 1, deadLetter: true }).bq;
  worker.handle(SAMPLE_URN, () => {
    throw new Error("boom");
  });
  await worker.consume(ONE_MESSAGE);

  const tool = fixture.transport({
    url: await createUser({ write: DEFAULT_EXCHANGE, read: `^${queue}\\.dlq$` }),
  });
  assert.equal((await redrive(tool, `${queue}.dlq`)).redriven, 1);
  assert.equal(await admin.count(queue), 1);
});

testErasure("rabbitmq, with a tool's permissions", () => rabbitmqHarness(broker()), {
  removes: "deadLetters",
  hidesWorkQueue: true,
  delays: true,
  // These are the rows "counting" and "browsing" of the documented table.
  async toolTransport(queue) {
    const configure = `^${queue}\\.dlq\\.turn$`;
    const url = await createUser({ configure, write: DEFAULT_EXCHANGE, read: `^${queue}` });
    return rabbitmq(url, { delay: "queues" });
  },
  ignore,
});

it("an erasure does not exit with 0 if the user may not read the dead-letter queue", async ({ admin, queue }) => {
  await admin.declare(queue);
  await admin.declare(`${queue}.dlq`);
  await admin.put(`${queue}.dlq`, SAMPLE_BODY);
  const url = await createUser({ read: `^${queue}(\\.delay\\..*)?$` });
  const cwd = folderWithConfig({ url, outbox: false, options: { companion: false } });
  const ran = await runBq(["erase", queue, "--where", "data.customer:4711", "--yes"], { cwd });
  assert.notEqual(ran.code, 0, ran.stdout);
  assert.match(ran.stderr, /^error: .*\.dlq'/m);
});

it("if a worker may not declare a delay queue, it warns once and its retries wait in the worker", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  await admin.put(queue, SAMPLE_BODY);
  const url = await createUser({ write: DEFAULT_EXCHANGE, read: `^${queue}$` });
  const options = { maxAttempts: 9, retry: { baseMs: 50 }, deadLetter: false };
  const { bq, seen } = fixture.client(options, fixture.transport({ url }));
  let calls = 0;
  bq.handle(SAMPLE_URN, () => {
    calls++;
    if (calls < 3) throw new Error("boom");
  });
  const run = bq.run();
  await seen.waitFor("handled");
  await bq.stop();
  await run;
  const warnings = seen.of("warning").filter(({ code }) => code === "delayFallback");
  assert.equal(warnings.length, 1);
  assert.match(warnings[0]!.message, /wait in the worker.*is not allowed to declare it/);
});
