/**
 * Queues that others have set up: one with a limit in bytes, and one behind an exchange.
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

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker(), work), { ignore });
}

const REJECTING = { "x-max-length-bytes": 20_000, "x-overflow": "reject-publish" };
const LATE = /max-length-bytes of 20000.*three to six minutes/;

/** Lets one message fail twice, with a delay that has a delay queue. */
async function retryTwice(
  { client, transport, queue }: Fixture,
  options: RabbitmqOptions,
  hasCompanion: boolean,
): Promise<{ warnings: number; findings: number; timers: number }> {
  const { bq, seen } = client({
    deadLetter: true,
    retry: { baseMs: 1_000 },
    ...(hasCompanion && { companion: memoryCompanion() }),
  }, transport(options));
  let timers = 0;
  const { publish } = bq.transport;
  bq.transport.publish = (target, messages, more) => {
    timers += messages.filter(({ timer }) => timer !== undefined).length;
    return publish(target, messages, more);
  };
  const handled = Promise.withResolvers<void>();
  bq.handle(SAMPLE_URN, (_, { attempt }) => {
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
    warnings: seen.of("warning").filter(({ message }) => LATE.test(message)).length,
    findings: findings.filter(({ check }) => check === "lateRetries").length,
    timers,
  };
}

/** Gives the queue the limit by a policy, and returns the options that can read it. */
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

live("a rejecting limit in bytes causes one warning and one finding", async (fixture) => {
  const got = await retryTwice(fixture, { arguments: REJECTING }, false);
  assert.deepEqual(got, { warnings: 1, findings: 1, timers: 0 });
});

live("so does a policy, with the management API", async (fixture) => {
  const got = await retryTwice(fixture, await limitByPolicy(fixture), false);
  assert.deepEqual(got, { warnings: 1, findings: 1, timers: 0 });
});

live("a companion keeps the retries of such a queue, and nothing warns", async (fixture) => {
  const got = await retryTwice(fixture, { arguments: REJECTING }, true);
  assert.deepEqual(got, { warnings: 0, findings: 0, timers: 2 });
});

live("with a policy, a companion keeps the retries after the first", async (fixture) => {
  const got = await retryTwice(fixture, await limitByPolicy(fixture), true);
  assert.deepEqual(got, { warnings: 0, findings: 0, timers: 1 });
});

live("a limit in bytes that rejects nothing causes no warning", async (fixture) => {
  const got = await retryTwice(fixture, { arguments: { "x-max-length-bytes": 20_000 } }, false);
  assert.deepEqual(got, { warnings: 0, findings: 0, timers: 0 });
});

live("a dead letter that names an exchange stays until it is given a target", async (fixture) => {
  const { admin, queue, client } = fixture;
  const [exchange, dead] = [`events.${queue}`, `${queue}.dlq`];
  const event = JSON.parse(SAMPLE_BODY);
  event.meta.queue = exchange;
  await admin.declare(queue);
  await admin.put(queue, JSON.stringify(event));
  const { bq } = client({ deadLetter: true, maxAttempts: 1 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new Error("the ledger is down")));
  await bq.consume(ONE_MESSAGE);
  const { items } = await redrive(bq, dead);
  assert.deepEqual({
    skipped: items.map(({ skipped }) => skipped),
    planned: (await planRedrive(bq, dead, { receive: true })).skipped,
    inNewQueue: await admin.count(exchange),
  }, { skipped: ["noTarget"], planned: { noTarget: 1 }, inNewQueue: null });
  assert.equal((await redrive(bq, dead, { toQueue: queue })).redriven, 1);
});

// Q stands for the queue in `meta.queue`.
for (
  const [place, exists, target] of [
    ["delay_Q_Q_4000_retry", false, "Q"],
    ["delay_Q_Q_4000_retry", true, "Q"],
    ["delay_messages_Q_200_retry", false, "Q"],
    ["delay_Q__200_delay", false, "Q"],
    ["delay_Q_billing_200_retry", true, null],
    ["delay_back_Q_back_Q_200_retry", false, null],
    ["billing-Q", true, "billing-Q"],
    ["billing-Q", false, null],
    ["Q", false, "Q"],
  ] as const
) {
  const where = `${exists ? "the" : "the deleted"} queue ${place}`;
  live(`a message that expired in ${where} goes to ${target ?? "no queue"}`, async (fixture) => {
    const { admin, queue, client } = fixture;
    const named = (name: string) => name.replaceAll("Q", queue);
    const failed = named("failed-Q");
    const message = JSON.parse(SAMPLE_BODY);
    message.meta.queue = queue;
    await admin.declare(failed);
    await admin.declare(named(place), {
      "x-dead-letter-exchange": "",
      "x-dead-letter-routing-key": failed,
    });
    await admin.put(named(place), JSON.stringify(message), { expiration: 1 });
    await eventually(async () => await admin.count(failed) === 1);
    if (!exists) await admin.delete(named(place));

    const { bq } = client();
    const filtered = await planRedrive(bq, failed, { receive: true, where: `queue:${queue}` });
    assert.equal(filtered.count, target === "Q" ? 1 : 0);

    const { items } = await redrive(bq, failed);
    assert.deepEqual(items.map(({ to, skipped }) => skipped ?? to), [named(target ?? "noTarget")]);
    await eventually(async () => await admin.count(target ? named(target) : failed) === 1);
    if (target !== place) assert.equal(await admin.count(named(place)), exists ? 0 : null);
  });
}
