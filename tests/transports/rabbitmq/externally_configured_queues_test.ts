/**
 * Tests retries and redrives on queues that an operator or another framework has set up.
 *
 * A _rejecting byte limit_ is `max-length-bytes` with `reject-publish`. It can make a retry from a
 * delay queue late (`transports/rabbitmq/publishing/byte_limit.ts`). A _companion_ store avoids
 * that by keeping the retry as a _timer_, outside the broker.
 *
 * The redrive tests check the target of a message whose recorded origin is an exchange, a Symfony
 * delay queue or a deleted queue (`features/redrive/home.ts` and `targets.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memoryCompanion } from "@bq/core/companion";
import { diagnose, planRedrive } from "@bq/core/operations";
import { redrive } from "@bq/core/redrive";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, ONE_MESSAGE, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq({ management: true });
const broker = brokerOfFile(
  ignore,
  () => startRabbitmq({ management: true, conf: ["collect_statistics_interval = 500"] }),
);

function it(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker(), work), { ignore });
}

const REJECTING_BYTE_LIMIT = { "x-max-length-bytes": 20_000, "x-overflow": "reject-publish" };
const LATE_RETRY_WARNING = /max-length-bytes of 20000.*three to six minutes/;

/**
 * Retries one message twice, with delays for which delay queues exist. Counts the warnings and
 * `diagnose()` findings about late retries. `retriesFromTimers` lists which of the retries 1 and 2
 * were published from a timer.
 */
async function retryTwice(
  { client, transport, queue }: Fixture,
  options: RabbitmqOptions,
  { hasCompanion }: { hasCompanion: boolean },
): Promise<{ warnings: number; findings: number; retriesFromTimers: number[] }> {
  const { bq, seen } = client({
    deadLetter: true,
    retry: { baseMs: 1_000 },
    ...(hasCompanion && { companion: memoryCompanion() }),
  }, transport(options));
  let lastAttempt = 0;
  const retriesFromTimers: number[] = [];
  const { publish } = bq.transport;
  bq.transport.publish = (target, messages, publishOptions) => {
    for (const { timer } of messages) {
      if (timer !== undefined) retriesFromTimers.push(lastAttempt);
    }
    return publish(target, messages, publishOptions);
  };
  const handled = Promise.withResolvers<void>();
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
    lastAttempt = attempt;
    if (attempt < 3) throw new Error("the ledger is down");
    handled.resolve();
  });
  await bq.publish(SAMPLE_URN, {});
  const running = bq.run();
  await handled.promise;
  const findings = await diagnose(bq, { queues: [queue] });
  await bq.close();
  await running;
  return {
    warnings: seen.of("warning").filter(({ message }) => LATE_RETRY_WARNING.test(message)).length,
    findings: findings.filter(({ check }) => check === "lateRetries").length,
    retriesFromTimers,
  };
}

/** Sets a rejecting byte limit through a policy. Returns the options needed to read policies. */
async function limitByPolicy({ admin, queue }: Fixture): Promise<RabbitmqOptions> {
  const managementUrl = broker().managementUrl!;
  const headers = {
    authorization: `Basic ${btoa("guest:guest")}`,
    "content-type": "application/json",
    connection: "close",
  };
  const definition = { "max-length-bytes": 20_000, overflow: "reject-publish" };
  const body = JSON.stringify({ pattern: `^${queue}$`, definition, "apply-to": "queues" });
  await admin.declare(queue);
  await eventually(async () => {
    const api = `${managementUrl}/api`;
    await (await fetch(`${api}/policies/%2F/${queue}`, { method: "PUT", headers, body })).text();
    const described = await (await fetch(`${api}/queues/%2F/${queue}`, { headers })).json();
    assert.deepEqual(described.effective_policy_definition, definition);
  });
  return { managementUrl };
}

it("a rejecting byte limit in 'arguments' causes one warning and one diagnose() finding", async (fixture) => {
  const counts = await retryTwice(fixture, { arguments: REJECTING_BYTE_LIMIT }, {
    hasCompanion: false,
  });
  assert.deepEqual(counts, { warnings: 1, findings: 1, retriesFromTimers: [] });
});

it("a rejecting byte limit in a policy causes one warning and one finding if managementUrl is set", async (fixture) => {
  const counts = await retryTwice(fixture, await limitByPolicy(fixture), { hasCompanion: false });
  assert.deepEqual(counts, { warnings: 1, findings: 1, retriesFromTimers: [] });
});

it("with a rejecting byte limit in 'arguments', a companion keeps both retries without a warning", async (fixture) => {
  const counts = await retryTwice(fixture, { arguments: REJECTING_BYTE_LIMIT }, {
    hasCompanion: true,
  });
  assert.deepEqual(counts, { warnings: 0, findings: 0, retriesFromTimers: [1, 2] });
});

it("with a rejecting byte limit in a policy, a companion keeps the retries after the first", async (fixture) => {
  const counts = await retryTwice(fixture, await limitByPolicy(fixture), { hasCompanion: true });
  assert.deepEqual(counts, { warnings: 0, findings: 0, retriesFromTimers: [2] });
});

it("a byte limit without reject-publish causes no warning or finding", async (fixture) => {
  const counts = await retryTwice(fixture, { arguments: { "x-max-length-bytes": 20_000 } }, {
    hasCompanion: false,
  });
  assert.deepEqual(counts, { warnings: 0, findings: 0, retriesFromTimers: [] });
});

it("redrive() skips a dead letter whose meta.queue names an exchange, unless toQueue is set", async (fixture) => {
  const { admin, queue, client } = fixture;
  const exchange = `events.${queue}`;
  const deadLetterQueue = `${queue}.dlq`;
  const event = JSON.parse(SAMPLE_BODY);
  event.meta.queue = exchange;
  await admin.declare(queue);
  await admin.put(queue, JSON.stringify(event));
  const { bq } = client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
  await bq.consume(ONE_MESSAGE);

  const { items } = await redrive(bq, deadLetterQueue);
  assert.deepEqual(items.map(({ skipped }) => skipped), ["noTarget"]);
  const plan = await planRedrive(bq, deadLetterQueue, { receive: true });
  assert.deepEqual(plan.skipped, { noTarget: 1 });
  assert.equal(await admin.count(exchange), null, "a queue with the exchange's name was created");

  assert.equal((await redrive(bq, deadLetterQueue, { toQueue: queue })).redriven, 1);
});

// Q stands for the queue in `meta.queue`. Symfony Messenger names its delay queues
// `delay_<exchange>_<routing key>_<milliseconds>_retry`, or `..._delay`.
for (
  const { expiredIn, exists, target } of [
    { expiredIn: "delay_Q_Q_4000_retry", exists: false, target: "Q" },
    { expiredIn: "delay_Q_Q_4000_retry", exists: true, target: "Q" },
    { expiredIn: "delay_messages_Q_200_retry", exists: false, target: "Q" },
    { expiredIn: "delay_Q__200_delay", exists: false, target: "Q" },
    // The routing key names another queue.
    { expiredIn: "delay_Q_billing_200_retry", exists: true, target: null },
    // The underscores make it ambiguous where the routing key starts.
    { expiredIn: "delay_back_Q_back_Q_200_retry", exists: false, target: null },
    { expiredIn: "billing-Q", exists: true, target: "billing-Q" },
    { expiredIn: "billing-Q", exists: false, target: null },
    { expiredIn: "Q", exists: false, target: "Q" },
  ] as const
) {
  const where = `${exists ? "the" : "the deleted"} queue ${expiredIn}`;
  const result = target === null ? "skips it" : `moves it to ${target}`;
  it(`if a message expired in ${where}, redrive() ${result}`, async (fixture) => {
    const { admin, queue, client } = fixture;
    const realName = (name: string) => name.replaceAll("Q", queue);
    const failureQueue = realName("failed-Q");
    const message = JSON.parse(SAMPLE_BODY);
    message.meta.queue = queue;
    await admin.declare(failureQueue);
    await admin.declare(realName(expiredIn), {
      "x-dead-letter-exchange": "",
      "x-dead-letter-routing-key": failureQueue,
    });
    await admin.put(realName(expiredIn), JSON.stringify(message), { expiration: 1 });
    await eventually(async () => await admin.count(failureQueue) === 1);
    if (!exists) await admin.delete(realName(expiredIn));

    const { bq } = client();
    const filtered = await planRedrive(bq, failureQueue, {
      receive: true,
      where: `queue:${queue}`,
    });
    assert.equal(filtered.count, target === "Q" ? 1 : 0);

    const { items } = await redrive(bq, failureQueue);
    assert.deepEqual(items.map(({ to, skipped }) => skipped ?? to), [
      realName(target ?? "noTarget"),
    ]);
    await eventually(async () => await admin.count(target ? realName(target) : failureQueue) === 1);
    if (target !== expiredIn) {
      assert.equal(await admin.count(realName(expiredIn)), exists ? 0 : null);
    }
  });
}
