/**
 * Retries on a queue that is full.
 *
 * @module
 * @level long
 */

import { B0 } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { assertRetriesInWorker } from "../full_queue.ts";
import { withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());

for (const type of ["classic", "quorum"]) {
  test(
    `a retry on a full ${type} queue waits in the worker, and not in a delay queue`,
    () =>
      withFixture(broker(), async ({ admin, queue, transport }) => {
        const limit = { "x-max-length": 4, "x-overflow": "reject-publish" };
        await admin.declare(queue, { "x-queue-type": type, ...limit });
        await admin.put(queue, B0);
        const other = JSON.parse(B0);
        other.meta.id = crypto.randomUUID();
        const fill = async (): Promise<void> => {
          while ((await admin.count(queue))! < 4) {
            await admin.put(queue, JSON.stringify(other)).catch(() => {});
          }
        };
        await assertRetriesInWorker(transport(), queue, /max-length of 4/, fill);
      }),
    { ignore },
  );
}
