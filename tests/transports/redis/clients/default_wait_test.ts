/**
 * Tests the wait for a replica that applies without `minReplicas`
 * (`transports/redis/clients/default_wait.ts`), on a real master and replica.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { PublishUncertainError } from "@bq/core";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import { absentRedis, type RedisPair, startRedisPair } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });

function pairTest(
  name: string,
  work: (pair: RedisPair, fixture: QueueFixture) => Promise<void>,
): void {
  test(name, async () => {
    const pair = await startRedisPair();
    const fixture = new QueueFixture();
    fixture.onClose(() => pair.stop());
    await pair.first.call("CONFIG", "RESETSTAT");
    await fixture.run(() => work(pair, fixture));
  }, { ignore, sanitize: false });
}

async function countWaits({ first }: RedisPair): Promise<number> {
  const stats = await first.text("INFO", "commandstats");
  return Number(/cmdstat_wait:calls=(\d+)/.exec(stats)?.[1] ?? 0);
}

// Contract: R96.
pairTest("one WAIT follows a batch of publishes, and one a timer", async (pair, fixture) => {
  const { bq } = fixture.clientOn(redis(pair.url), { companion: true });
  await bq.publishMany(Array(20).fill({ message: URN, data: {} }));
  assert.equal(await countWaits(pair), 1);

  // The first timer also loads its script, in a call of its own.
  await bq.publish(URN, {}, { delayMs: 60_000 });
  const waitsBefore = await countWaits(pair);
  await bq.publish(URN, {}, { delayMs: 60_000 });
  assert.equal(await countWaits(pair), waitsBefore + 1);
});

pairTest("no WAIT is sent with minReplicas 0, or without a replica", async (pair, fixture) => {
  await fixture.clientOn(redis(pair.url, { minReplicas: 0 })).bq.publish(URN, {});
  await pair.second.call("REPLICAOF", "NO", "ONE");
  await eventually(async () => /connected_slaves:0/.test(await pair.first.text("INFO")));
  await fixture.clientOn(redis(pair.url)).bq.publish(URN, {});
  assert.equal(await countWaits(pair), 0);
});

pairTest(
  "publishes are confirmed while the replica hangs, and stop waiting",
  async (pair, fixture) => {
    const { bq } = fixture.clientOn(redis(pair.url));
    await bq.connect();
    pair.link.stall();
    for (let n = 0; n < 30; n++) await bq.publish(URN, { n });
    const waitCount = await countWaits(pair);
    // Four timeouts cause the pause. An `INFO` may end it once before it shows the replica's lag.
    assert.ok(waitCount >= 1 && waitCount <= 5, `the server ran ${waitCount} WAITs`);
  },
);

pairTest("a refused WAIT is sent once, and causes one warning", async (pair, fixture) => {
  await pair.first.call("ACL", "SETUSER", "shop", "on", ">secret", "~*", "+@all", "-wait");
  const credentials = { username: "shop", password: "secret" };
  const { bq, seen } = fixture.clientOn(redis(pair.url, { credentials }));
  for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
  assert.deepEqual(seen.of("warning").map(({ exception }) => exception), ["redisFailover"]);
  assert.match(await pair.first.text("INFO", "commandstats"), /cmdstat_wait:.*rejected_calls=1,/);
});

pairTest("a publish is uncertain if the connection is lost during WAIT", async (pair, fixture) => {
  const { bq } = fixture.clientOn(redis(pair.url));
  await bq.connect();
  void pair.address.cutAnswer({
    request: (bytes) => new TextDecoder().decode(bytes).includes("WAIT"),
  });
  pair.link.stall();
  await assert.rejects(bq.publish(URN, {}), PublishUncertainError);
});

for (const minReplicas of [undefined, 0]) {
  pairTest(
    `a worker on a passed client warns about replicas only without minReplicas (${minReplicas})`,
    async (pair, fixture) => {
      const client = new Redis(pair.url).on("error", () => {});
      fixture.onClose(() => client.disconnect());
      const { bq, seen } = fixture.clientOn(
        redis(client, minReplicas === 0 ? { minReplicas } : {}),
      );
      bq.handle(URN, () => {});
      for (let round = 0; round < 2; round++) await bq.consume({ waitMs: 0 });
      const exceptions = seen.of("warning").flatMap(({ exception }) => exception ?? []);
      assert.deepEqual(exceptions, minReplicas === 0 ? [] : ["redisFailover"]);
    },
  );
}
