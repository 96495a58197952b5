/**
 * Tests a client with no options on SQS, with a queue that has no dead-letter queue yet.
 *
 * @module
 * @level short
 */

import { absentSqs, brokerOfFile, startSqs } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertDefaultRetries } from "../default_options.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

test(
  "sqs: with no options, a failing message waits and is kept, on standard and FIFO queues",
  async () => {
    // The queues run concurrently, because each spends 31 s waiting.
    await Promise.all([false, true].map((fifo) =>
      withFixture(broker().url, async (fixture) => {
        const { peer, queue, dead } = fixture;
        await peer.deleteQueue(dead);
        await assertDefaultRetries({
          label: queue,
          transport: fixture.make(),
          queue,
          countDeadLetters: async () => (await peer.size(dead)).ready,
        });
      }, { fifo })
    ));
  },
  { ignore },
);
