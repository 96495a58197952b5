/**
 * Tests `transports/artemis/` behind a proxy that cuts, stalls or refuses its connections. Most of
 * the tests are shared by all brokers, and are in `tests/fixtures/chaos/socket_suite.ts`.
 *
 * @module
 * @level short
 */

import { BabelQueue } from "@bq/core";
import { artemis } from "@bq/artemis";
import { absentArtemis, brokerOfFile, startArtemis } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";
import { artemisFixture } from "./scenario.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import {
  cutOverAndOver,
  socketTests,
  stalledSnapshotTest,
  uncertainPublishTest,
} from "../../fixtures/chaos/socket_suite.ts";
import { proxyTest } from "../../fixtures/chaos/fixture.ts";

const ignore = await absentArtemis({ own: true });
const fixture = artemisFixture(ignore, brokerOfFile(ignore, () => startArtemis({ own: true })));
const STALL_MS = 6_000;
/** A generous limit, because Artemis may count a cut connection as a failed delivery. */
const MAX_ATTEMPTS = 100;

uncertainPublishTest(fixture, (text) => text.includes(`"job":"${URN}"`));
stalledSnapshotTest(fixture, STALL_MS);

proxyTest(
  fixture,
  "a worker loses no message when its connection is cut repeatedly",
  (scenario, proxy) => cutOverAndOver(scenario, MAX_ATTEMPTS, () => proxy.cut()),
);

socketTests(fixture, {
  cut: "an idle worker whose connection was cut",
  stalled: "its connection was stalled",
  broker: "broker",
});

proxyTest(
  fixture,
  "a worker disconnects from a silent broker, and reconnects when traffic resumes",
  async (scenario, proxy) => {
    const client = scenario.client();
    const disconnected = Promise.withResolvers<void>();
    const worker = new BabelQueue(artemis({ url: scenario.url, idleTimeoutMs: 1_000 }), {
      queue: scenario.queue,
      onEvent: ({ type }) => {
        if (type === "disconnected") disconnected.resolve();
      },
    });
    const handled: number[] = [];
    worker.handle(URN, ({ n }) => {
      handled.push(Number(n));
    });
    const run = worker.run();
    await client.publish(URN, { n: 1 });
    await eventually(() => handled.length === 1);

    // The connection counts as lost after twice `idleTimeoutMs` without traffic.
    proxy.stall();
    await disconnected.promise;

    proxy.resume();
    await eventually(() => client.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    await eventually(() => handled.includes(2));
    await worker.close();
    await run;
  },
);
