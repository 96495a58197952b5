/**
 * Tests the overview of a RabbitMQ queue that is created after the inspector first counted it. The
 * broker logs an error for each count of a missing queue, so the overview repeats one only rarely.
 *
 * @module
 * @level long
 */

import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import { absentRabbitmq, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { test, URN, visibleText, Visit } from "./site.ts";

test("the overview dates a missing queue, and learns from its page that it exists", async () => {
  const broker = await startRabbitmq({ own: true });
  const visit = new Visit({ queues: ["orders"] }, rabbitmq(broker.url));
  const { bq } = new Visit({}, rabbitmq(broker.url));
  try {
    const before = visibleText(await visit.get("/"));
    assert.match(before, /did not exist at the last check/);
    assert.match(before, /Dead letters unknown/);

    await bq.publish(URN, {});
    await bq.consume({ maxMessages: 1 });
    await visit.get("/numbers?queue=orders");

    const after = visibleText(await visit.get("/"));
    assert.match(after, /Dead letters 1 /);
    assert.doesNotMatch(after, /not exist/);
  } finally {
    await Promise.all([visit.bq.close(), bq.close()]);
    await broker.stop();
  }
}, { ignore: await absentRabbitmq({ own: true }), sanitize: false });
