/**
 * Tests a client with no options on RabbitMQ. A retry waits in a delay queue, or in the worker if
 * the user may not declare one.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertDefaultRetries } from "../default_options.ts";
import { ONE_MESSAGE, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));

test(
  "rabbitmq: a worker whose handlers succeed declares no dead-letter queue, and does not warn",
  () =>
    withFixture(broker(), async ({ admin, client, queue }) => {
      const { bq, seen } = client();
      await bq.publish(SAMPLE_URN, {});
      assert.equal((await bq.handle(SAMPLE_URN, () => {}).consume(ONE_MESSAGE)).handled, 1);
      assert.equal(await admin.count(`${queue}.dlq`), null);
      assert.deepEqual(seen.of("warning"), []);
    }),
  { ignore },
);

test(
  "rabbitmq: with no options, a failing message waits and is kept, with or without delay queues",
  async () => {
    // This user may declare a queue and its dead-letter queue, but no delay queue.
    await broker().ctl("add_user", "limited", "secret");
    await broker().ctl("set_permissions", "limited", "^[^.]+(\\.dlq)?$", ".*", ".*");
    const limitedUrl = broker().url.replace("guest:guest", "limited:secret");
    const rows = [
      { label: "delay queues", url: broker().url },
      { label: "delay queues, prefetch of 1", url: broker().url, prefetch: 1 },
      { label: "no delay queues", url: limitedUrl },
      { label: "no delay queues, prefetch of 1", url: limitedUrl, prefetch: 1 },
    ];
    // The rows run concurrently, because each spends 31 s waiting.
    await Promise.all(
      rows.map(({ url, ...row }) =>
        withFixture(broker(), ({ admin, queue, transport }) =>
          assertDefaultRetries({
            ...row,
            transport: transport({ url }),
            queue,
            countDeadLetters: async () => await admin.count(`${queue}.dlq`) ?? 0,
          }))
      ),
    );
  },
  { ignore },
);
