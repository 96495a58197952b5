/**
 * Runs the shared tests of `@bq/core/operations` on a real Kafka, and adds cases for consumer
 * groups and record headers.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { createTopics, kafka } from "@bq/kafka";
import { assertExitCode, runBq } from "../../../cli/command.ts";
import { redriveInGroups } from "../../../features/operations/groups_on_broker.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { testBesideOthers } from "../../../features/operations/concurrent_operations.ts";
import { testOperations } from "../../../features/operations/on_broker.ts";
import { BabelQueue } from "@bq/core";
import { planDrop, planImport } from "@bq/core/operations";
import { test } from "../../../fixtures/harness.ts";
import { headersOf, openFixture } from "../fixture.ts";
import { kafkaHarness } from "../harness.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

testOperations("kafka", () => kafkaHarness({ broker: broker(), tiersMs: [] }), ignore);

test("kafka: a redriven message runs only in the consumer group in which it failed", async () => {
  const { url } = broker();
  const queue = `q-${crypto.randomUUID()}`;
  await createTopics(url, [queue], { partitions: 1 });
  await redriveInGroups(queue, (groupId) => kafka(url, groupId ? { groupId } : {}));

  // The CLI warns if it has to assume the group.
  const { stderr } = assertExitCode(await runBq(["stats", queue, "--url", url]));
  assert.match(stderr, /warning: The URL has no group, so bq is using the group 'babelqueue'/);
}, { ignore, sanitize: false, timeoutMs: 300_000 });

testBesideOthers("kafka", () => kafkaHarness({ broker: broker(), tiersMs: [] }), {
  messages: 240,
  rounds: 6,
  ignore,
});

test(
  "kafka: importing a dropped record restores its repeated headers, bq-attempts and null value",
  async () => {
    const fixture = openFixture(broker());
    const harness = kafkaHarness({ broker: broker(), tiersMs: [] });
    const bq = new BabelQueue(harness.transport());
    try {
      const queue = await harness.queue();
      const headers = { tag: ["a", "b"], empty: "", "bq-attempts": "4" };
      await fixture.write(queue, [{ value: null, key: "k", headers }]);

      const backup: string[] = [];
      await (await planDrop(bq, queue, { keep: (lines) => backup.push(...lines) })).apply();
      await (await planImport(bq, () => backup)).apply();

      // A drop only commits past the original, so the topic has both the original and the import.
      const records = await fixture.read(queue);
      const stored = records.map((record) => ({ value: record.value, headers: headersOf(record) }));
      const expected = {
        value: null,
        headers: [["tag", "a"], ["tag", "b"], ["empty", ""], ["bq-attempts", "4"]],
      };
      assert.deepEqual(stored, [expected, expected]);
    } finally {
      await bq.close();
      await harness.close?.();
      await fixture.close();
    }
  },
  { ignore },
);
