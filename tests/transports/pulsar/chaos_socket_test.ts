/** Connections that are cut, stalled and half open, and brokers that cannot be reached. */

import { BabelQueue, PublishUncertainError } from "@bq/core";
import { pulsar } from "@bq/pulsar";
import assert from "node:assert/strict";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { proxyTest } from "../../fixtures/chaos/fixture.ts";
import { URN } from "../../fixtures/chaos/plan.ts";
import { pulsarFixture } from "./scenario.ts";
import { cutOverAndOver, socketTests } from "../../fixtures/chaos/socket_suite.ts";
import { eventually } from "../../fixtures/harness.ts";

const ignore = await absentPulsar({ own: true });
const fixture = pulsarFixture(ignore, brokerOfFile(ignore, () => startPulsar({ own: true })));

proxyTest(
  fixture,
  "a worker whose connection was cut, over and over, loses nothing",
  (scenario, proxy) => cutOverAndOver(scenario, 100, () => proxy.cut()),
);

socketTests(fixture, {
  cut: "an idle worker whose connections were cut",
  stalled: "its connections were stalled",
  broker: "broker",
  // Deno and Node keep a process for the close of a WebSocket that its peer does not answer.
  stalledOn: "bun",
});

proxyTest(
  fixture,
  "connections that are half open are given up, and new ones are made",
  async (scenario, proxy) => {
    const gone = Promise.withResolvers<void>();
    const worker = new BabelQueue(pulsar({ url: scenario.url, keepAliveMs: 500 }), {
      queue: scenario.queue,
      onEvent: ({ type }) => type === "disconnected" && gone.resolve(),
    });
    const came: number[] = [];
    worker.handle(URN, ({ n }) => {
      came.push(Number(n));
    });
    const run = worker.run();
    await worker.publish(URN, { n: 1 });
    await eventually(() => came.length === 1);
    proxy.stall();
    proxy.resumeNew();
    await gone.promise;
    await eventually(() => worker.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    await eventually(() => came.includes(2));
    await worker.close();
    await run;
  },
);

proxyTest(
  fixture,
  "a publish whose answer does not come is uncertain, and there once",
  async (scenario, proxy) => {
    const client = new BabelQueue(pulsar({ url: scenario.url, keepAliveMs: 500 }), {
      queue: scenario.queue,
      onEvent: () => {},
    });
    // A first one, so that what is cut off is the answer to a message and to nothing before it.
    await client.publish(URN, { n: 0 });
    for (const how of ["cut", "silence"] as const) {
      const before = await scenario.size();
      const cut = how === "cut" ? proxy.cutAnswer() : Promise.resolve(proxy.delay(0, 60_000));
      await assert.rejects(
        client.publish(URN, { n: 1 }, { timeoutMs: 600_000 }),
        (error: unknown) => error instanceof PublishUncertainError,
      );
      await cut;
      proxy.delay(0, 0);
      // The broker has it; the publisher may not say that it failed, nor send it again.
      await eventually(async () => assert.equal(await scenario.size(), before + 1));
      await eventually(() => client.publish(URN, { n: 2 }, { timeoutMs: 5_000 }));
    }
    await client.close();
  },
);
