/**
 * Tests how many replicas `createTopics` asks for (`transports/kafka/admin/admin.ts`), on a real
 * cluster of three brokers.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { createTopics, type KafkaOptions, platformaticClient } from "@bq/kafka";
import { absentKafka, startKafkaTrio } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { uniqueName } from "../fixture.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka({ own: true });
const WAIT = { timeoutMs: 120_000 };

for (
  const { defaultReplicas, expected } of [
    { defaultReplicas: 1, expected: 3 },
    { defaultReplicas: 2, expected: 2 },
  ]
) {
  test(
    `with a default.replication.factor of ${defaultReplicas}, both clients create ${expected} replicas, unless 'replicas' is set`,
    async () => {
      const trio = await startKafkaTrio({ defaultReplicas });
      const clients: (() => KafkaOptions)[] = [
        () => ({ url: trio.url }),
        () => ({ client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${trio.port}`] }) }),
      ];
      await withGroupFixture(trio, {}, async ({ fixture: { client } }) => {
        await eventually(async () => assert.equal((await client.brokerIds!()).length, 3), WAIT);
        for (const optionsOf of clients) {
          const [byDefault, chosen] = [uniqueName(), uniqueName()];
          await createTopics(optionsOf(), [byDefault]);
          await createTopics(optionsOf(), [chosen], { replicas: 1 });
          await eventually(async () =>
            assert.deepEqual({
              work: await client.replicas!(byDefault),
              deadLetters: await client.replicas!(`${byDefault}.dlq`),
              chosen: await client.replicas!(chosen),
            }, { work: expected, deadLetters: expected, chosen: 1 })
          );
        }
      }).finally(() => trio.stop());
    },
    { ignore, sanitize: false, timeoutMs: 300_000 },
  );
}
