/**
 * Tests the warning about expired messages (`transports/pulsar/clients/expiry_warnings.ts`), which
 * needs only the topic's statistics. `babelqueue` is the default subscription.
 *
 * @module
 */

import assert from "node:assert/strict";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually } from "../../../fixtures/harness.ts";
import type { RecordedClient } from "../../../fixtures/queue_fixture.ts";
import { backlog, callAdminApi, topicPath } from "../peer.ts";
import { it } from "../shared_broker.ts";

function retentionWarnings({ seen }: RecordedClient): string[] {
  return seen.of("warning").filter(({ code }) => code === "retention").map((one) => one.message);
}

it("a worker warns once if messages of its own subscription have expired", async (fixture) => {
  const { place, queue } = fixture;
  for (const name of ["babelqueue", "other"]) await fixture.createSubscription(name);
  for (let n = 0; n < 2; n++) await fixture.send(SAMPLE_BODY);
  // This does what the broker's periodic TTL check does. The expiry finishes after the request has
  // returned, and the broker refuses another request while it runs or once the backlog is empty.
  await eventually(async () => {
    if (await backlog(place, queue) === 0) return true;
    await callAdminApi(
      place,
      "POST",
      `${topicPath(queue)}/subscription/babelqueue/expireMessages/1`,
    );
    return false;
  });

  const worker = fixture.client({ deadLetter: true });
  void worker.bq.handle(SAMPLE_URN, () => {}).run();
  await eventually(() => retentionWarnings(worker).length > 0);
  await worker.bq.size();
  assert.equal(retentionWarnings(worker).length, 1);
  assert.match(retentionWarnings(worker)[0]!, /at least 2 of the messages .* expired before.*TTL/);

  const other = fixture.client({}, { subscription: "other" });
  await other.bq.size();
  assert.deepEqual(retentionWarnings(other), []);
});
