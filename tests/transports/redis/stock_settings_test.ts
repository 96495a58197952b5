/**
 * Tests the transport with the settings that Redis ships with, where the tests' launchers differ
 * in a way that could hide a loss: they turn snapshots off, never sync the append-only file, and
 * let a new replica start without a delay. `failover_losses_test.ts` has the stock failover timings.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { diagnose } from "@bq/core/operations";
import { redis } from "@bq/redis";
import {
  absentRedis,
  RespClient,
  type RunningBroker,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const STOCK_SNAPSHOTS = ["save", "3600 1 300 100 60 10000"] as const;
const ignore = await absentRedis({ own: true });

function serverTest(
  name: string,
  conf: readonly (readonly [string, string])[],
  work: (server: RunningBroker, fixture: QueueFixture) => Promise<void>,
): void {
  test(name, () =>
    new QueueFixture().run(async (fixture) => {
      const server = await startRedis({ conf });
      fixture.onClose(() => server.stop());
      await work(server, fixture);
    }), { ignore });
}

async function ask({ port }: RunningBroker, ...command: string[]): Promise<string> {
  const client = await RespClient.connect(port);
  return await client.text(...command).finally(() => client.close());
}

serverTest(
  "with stock snapshots, a crash loses what came after the last one, and diagnose() warns of that",
  [STOCK_SNAPSHOTS],
  async (server, fixture) => {
    const { bq } = fixture.clientOn(redis(server.url));
    await bq.publish(URN, { n: 1 });
    await ask(server, "SAVE");
    await bq.publish(URN, { n: 2 });
    const finding = (await diagnose(bq)).find(({ check }) => check === "persistence");
    assert.equal(finding?.level, "warning");
    assert.match(finding.message, /since the last snapshot/);

    await server.kill();
    await server.restart();
    assert.equal((await eventually(() => bq.size())).ready, 1);
  },
);

const APPEND_POLICIES = [
  { policy: "always", survivors: "every confirmed message", defersWrites: false },
  // While a sync is running, Redis confirms commands that are still only in its buffer.
  { policy: "everysec", survivors: "every message that has left its buffer", defersWrites: true },
];

for (const { policy, survivors, defersWrites } of APPEND_POLICIES) {
  serverTest(
    `with appendfsync ${policy}, a server that crashes keeps ${survivors}`,
    [STOCK_SNAPSHOTS, ["appendonly", "yes"], ["appendfsync", policy]],
    async (server, fixture) => {
      const { bq } = fixture.clientOn(redis(server.url));
      for (let n = 0; n < 20; n++) await bq.publish(URN, { n });
      if (defersWrites) {
        await eventually(async () =>
          /aof_buffer_length:0\s/.test(await ask(server, "INFO", "persistence"))
        );
      }
      await server.kill();
      await server.restart();
      assert.equal((await eventually(() => bq.size())).ready, 20);
    },
  );
}

serverTest(
  "with the stock delay before a replica's first sync, an open client starts to wait for it",
  [["repl-diskless-sync-delay", "5"]],
  async (server, fixture) => {
    const { bq } = fixture.clientOn(redis(server.url));
    await bq.connect();
    const replica = await startRedis({ conf: [["replicaof", `127.0.0.1 ${server.port}`]] });
    fixture.onClose(() => replica.stop());

    // No publish may fail while the replica is connected but has no data.
    const errors: unknown[] = [];
    await eventually(async () => {
      await bq.publish(URN, {}).catch((error) => errors.push(error));
      return /cmdstat_wait:/.test(await ask(server, "INFO", "commandstats"));
    }, { timeoutMs: 60_000 });
    assert.deepEqual(errors, []);
  },
);
