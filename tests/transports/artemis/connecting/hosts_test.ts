/**
 * Tests failover between the hosts of a URL (`createDialler` in `transports/artemis/transport.ts`).
 * Three proxies to one broker stand in for a broker and its backups.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import {
  absentArtemis,
  brokerOfFile,
  startArtemis,
  startProxy,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

test(
  "a worker skips a host that refuses connections, and moves to the next when its host goes down",
  () =>
    withFixture(broker().url, async (fixture) => {
      const port = Number(new URL(fixture.url.replace(/^artemis/, "http")).port);
      const hosts = await Promise.all([0, 1, 2].map(() => startProxy(port)));
      const url = `artemis://${hosts.map((host) => `127.0.0.1:${host.port}`).join()}`;
      const { bq, seen } = fixture.client({}, artemis(url));
      const handled = new Set<unknown>();
      bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
      const connectionsPerHost = (): number[] => hosts.map(({ connections }) => connections);
      try {
        hosts[0]!.refuse();
        void bq.run();
        await bq.publish(SAMPLE_URN, { n: 1 });
        await eventually(() => handled.has(1));
        assert.deepEqual(connectionsPerHost(), [0, 1, 0]);

        // `refuse()` also cuts the open connection to the second host.
        hosts[1]!.refuse();
        await eventually(() => seen.of("connected").length === 2);
        await bq.publish(SAMPLE_URN, { n: 2 });
        await eventually(() => handled.has(2));
        assert.deepEqual(connectionsPerHost(), [0, 0, 1]);
      } finally {
        await bq.close();
        for (const host of hosts) await host.close();
      }
    }),
  { ignore },
);
