/**
 * Tests the inspector (`cli/inspector/`) on real brokers: Redis during an outage, and RabbitMQ,
 * where browsing a queue receives its messages and so needs the user's confirmation.
 *
 * @module
 * @level long
 */

import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import {
  absentRabbitmq,
  absentRedis,
  startRabbitmq,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { DEAD_LETTER_QUEUE, linksTo, linkTo, test, URN, visibleText, Visit } from "./site.ts";

async function createThreeDeadLetters({ bq }: Visit): Promise<void> {
  for (const n of [0, 1, 2]) await bq.publish(URN, { n });
  await bq.consume({ maxMessages: 3 });
}

test(
  "on Redis, the inspector redrives a message, returns 503 during an outage, and recovers",
  async () => {
    const broker = await startRedis({ own: true });
    const visit = new Visit({}, redis(broker.url));
    try {
      await createThreeDeadLetters(visit);
      const message = await visit.get(linkTo("message", await visit.get(DEAD_LETTER_QUEUE)));
      await visit.apply(await visit.post(linkTo("plan", message), { action: "redrive" }));
      assert.match(
        visibleText(await visit.get("/")),
        /Ready 1 In flight 0 Delayed 0 Dead letters 2/,
      );

      await broker.kill();
      for (const path of ["/", DEAD_LETTER_QUEUE]) {
        const { status } = await visit.get(path);
        assert.equal(status, 503, `${path} returned ${status}`);
      }

      await broker.restart();
      await eventually(async () => assert.equal((await visit.get("/")).status, 200));
    } finally {
      await visit.bq.close();
      await broker.stop();
    }
  },
  { ignore: await absentRedis({ own: true }), sanitize: false },
);

test(
  "on RabbitMQ, the inspector asks before browsing, and redrives a message that it listed",
  async () => {
    const broker = await startRabbitmq({ own: true });
    const visit = new Visit({}, rabbitmq(broker.url));
    const waitForOverview = (text: RegExp) =>
      eventually(async () => assert.match(visibleText(await visit.get("/")), text));
    try {
      await createThreeDeadLetters(visit);
      await waitForOverview(/Ready unknown .* Dead letters ≥ 3 .*cannot list this broker's queues/);
      assert.match(
        visibleText(await visit.get(DEAD_LETTER_QUEUE)),
        /browsing requires receiving the messages/,
      );

      // The POST confirms that the inspector may receive the messages.
      const links = linksTo("message", await visit.post(DEAD_LETTER_QUEUE));
      assert.equal(links.length, 3);
      const plan = await visit.post(linkTo("plan", await visit.get(links[1]!)), {
        action: "redrive",
      });
      assert.match(await visit.apply(plan), /1 of 1 redriven/);
      await waitForOverview(/Ready ≥ 1 .* Dead letters ≥ 2 /);
    } finally {
      await visit.bq.close();
      await broker.stop();
    }
  },
  { ignore: await absentRabbitmq({ own: true }), sanitize: false },
);

test(
  "on RabbitMQ, the list of dead letters is refused during a slow redrive, and opens after its stop",
  async () => {
    const broker = await startRabbitmq({ own: true });
    const visit = new Visit({}, rabbitmq(broker.url));
    try {
      // At one message per second, the redrive outlasts the minute that a request waits for a lock.
      const count = 100;
      for (let n = 0; n < count; n++) await visit.bq.publish(URN, { n });
      await visit.bq.consume({ maxMessages: count });
      const plan = await visit.post("/plan?queue=orders", { action: "redrive" });
      const running = await visit.post(linkTo("apply", plan), { rate: "1" });

      const refusal = await visit.post(DEAD_LETTER_QUEUE);
      assert.equal(refusal.status, 409);
      assert.match(visibleText(refusal), /this inspector's redrive has locked the queue/);

      await visit.post(linkTo("stop", running));
      await visit.report(plan);
      assert.equal((await visit.post(DEAD_LETTER_QUEUE)).status, 200);
    } finally {
      await visit.bq.close();
      await broker.stop();
    }
  },
  { ignore: await absentRabbitmq({ own: true }), sanitize: false },
);
