/**
 * Every operation on Kafka.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { createTopics, kafka } from "@bq/kafka";
import { assertExitCode, runBq as command } from "../../../cli/command.ts";
import { redriveInGroups } from "../../../features/operations/groups_on_broker.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../../features/operations/beside_others.ts";
import { testOperations } from "../../../features/operations/on_broker.ts";
import { BabelQueue } from "@bq/core";
import { planDrop, planImport } from "@bq/core/operations";
import { test } from "../../../fixtures/harness.ts";
import { headersOf, openFixture } from "../fixture.ts";
import { kafkaHarness } from "../harness.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

testOperations("kafka", () => kafkaHarness({ broker: broker(), tiersMs: [] }), ignore);

test("kafka: a redrive runs only in the group that failed", async () => {
  const [{ url }, queue] = [broker(), `q-${crypto.randomUUID()}`];
  await createTopics(url, [queue], { partitions: 1 });
  await redriveInGroups(queue, (groupId) => kafka(url, groupId ? { groupId } : {}));
  const { stderr } = assertExitCode(await command(["stats", queue, "--url", url]));
  assert.match(stderr, /warning: The URL has no group, so bq is using the group 'babelqueue'/);
}, { ignore, sanitize: false, timeoutMs: 300_000 });
testBesideOthers("kafka", () => kafkaHarness({ broker: broker(), tiersMs: [] }), {
  messages: 240,
  rounds: 6,
  ignore,
});

test("kafka: an undo keeps repeated headers, the contract's own, and a null value", async () => {
  const fixture = openFixture(broker());
  const harness = kafkaHarness({ broker: broker(), tiersMs: [] });
  const bq = new BabelQueue(harness.transport());
  try {
    const queue = await harness.queue();
    const headers = { tag: ["a", "b"], empty: "", "bq-attempts": "4" };
    await fixture.write(queue, [{ value: null, key: "k", headers }]);
    const kept: string[] = [];
    await (await planDrop(bq, queue, { keep: (lines) => kept.push(...lines) })).apply();
    await (await planImport(bq, () => kept)).apply();
    const both = (await fixture.read(queue)).map((one) => [one.value, headersOf(one)]);
    const whole = [null, [["tag", "a"], ["tag", "b"], ["empty", ""], ["bq-attempts", "4"]]];
    assert.deepEqual(both, [whole, whole]);
  } finally {
    await bq.close();
    await harness.close?.();
    await fixture.close();
  }
}, { ignore });
