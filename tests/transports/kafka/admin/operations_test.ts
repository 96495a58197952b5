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
import { testErasure } from "../../../features/operations/erasure_on_broker.ts";
import { testOperations } from "../../../features/operations/on_broker.ts";
import { BabelQueue } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { findMessages, planDrop, planImport, statuses } from "@bq/core/operations";
import { URN } from "../../../fixtures/client.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { headersOf, openFixture } from "../fixture.ts";
import { kafkaHarness } from "../harness.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

testOperations("kafka", () => kafkaHarness({ broker: broker(), tiersMs: [] }), ignore);
testErasure("kafka", () => kafkaHarness({ broker: broker(), tiersMs: [] }), {
  removes: "nowhere",
  ignore,
});

test("kafka: a redriven message runs only in the consumer group in which it failed", async () => {
  const { url } = broker();
  const queue = `q-${crypto.randomUUID()}`;
  await createTopics(url, [queue], { partitions: 1 });
  await redriveInGroups(queue, (groupId) => kafka(url, groupId ? { groupId } : {}));

  // The CLI warns if it has to assume the group.
  const { stderr } = assertExitCode(await runBq(["stats", queue, "--url", url]));
  assert.match(stderr, /warning: The URL has no group, so bq is using the group 'babelqueue'/);
}, { ignore, sanitize: false, timeoutMs: 300_000 });

test(
  "kafka: another group's worker does not hide that the client's group has none",
  () =>
    new QueueFixture().run(async (fixture) => {
      const { url } = broker();
      const queues = [fixture.queue];
      await createTopics(url, queues, { partitions: 1 });
      const companion = memoryCompanion();
      const clientIn = (groupId?: string): BabelQueue =>
        fixture.clientOn(kafka(url, groupId ? { groupId } : {}), { companion, deadLetter: true })
          .bq;
      const [billing, shipping, tool] = [clientIn("billing"), clientIn("shipping"), clientIn()];
      const statusIn = async (bq: BabelQueue) => (await statuses(bq, { queues }))[0]!.status;
      const hasOneWorker = async (bq: BabelQueue) => /^1 worker,/.test((await statusIn(bq)).reason);
      await tool.publish(URN, {});

      void shipping.handle(URN, () => {}).run();
      await eventually(() => hasOneWorker(shipping), { timeoutMs: 90_000 });
      assert.equal((await statusIn(billing)).state, "noWorker");
      assert.match((await statusIn(tool)).reason, /^1 worker,/);

      void billing.handle(URN, () => {}).run();
      await eventually(() => hasOneWorker(billing), { timeoutMs: 90_000 });
      assert.match((await statusIn(tool)).reason, /^2 workers,/);
    }),
  { ignore, sanitize: false, timeoutMs: 300_000 },
);

test(
  "kafka: findMessages() works on a queue that has no dead-letter topic",
  () =>
    new QueueFixture().run(async (fixture) => {
      const queues = [fixture.queue];
      await createTopics(broker().url, queues, { partitions: 1 });
      const deadLetter = { queue: `${fixture.queue}-missing` };
      const { bq } = fixture.clientOn(kafka(broker().url), { deadLetter });
      const id = await bq.publish(URN, {});
      assert.equal((await findMessages(bq, id, { queues })).messages.length, 1);
    }),
  { ignore },
);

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
