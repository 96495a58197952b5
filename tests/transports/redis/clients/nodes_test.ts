/**
 * A cluster and Sentinels with TLS and passwords: their errors, an outage of one master, and `minReplicas`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { redis, type RedisOptions, transportFromUrl } from "@bq/redis";
import { Cluster, Redis } from "ioredis";
import { absentRedis, aroundFile } from "../../../fixtures/brokers/mod.ts";
import {
  NODE_PASSWORD,
  type RunningRedisCluster,
  type RunningSentinels,
  startRedisCluster,
  startSentinels,
} from "../../../fixtures/brokers/redis_nodes.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { clusterOptions, sentinelOptions } from "../nodes.ts";

const URN = "urn:babel:orders:created";
const MESSAGE = [{ body: bytes("{}") }];
const ignore = await absentRedis({ own: true });
let cluster: RunningRedisCluster;
let sentinels: RunningSentinels;
if (!ignore) {
  aroundFile(
    async () =>
      void ([cluster, sentinels] = await Promise.all([startRedisCluster(), startSentinels()])),
    async () => void await Promise.all([cluster?.stop(), sentinels?.stop()]),
  );
}

function run(name: string, work: (fixture: QueueFixture) => Promise<void>, sanitize = true): void {
  const fixture = (): QueueFixture => new QueueFixture(cluster.tags.pair + freshQueue());
  test(name, () => fixture().run(work), { ignore, sanitize, timeoutMs: 180_000 });
}

run("a certificate of a cluster that is not trusted names the option", async (fixture) => {
  const message = /not trusted.*'clientOptions.tls.ca'/;
  for (const tls of [undefined, { ca: cluster.ca }]) {
    const options = { ...clusterOptions(cluster), clientOptions: { tls } };
    await assert.rejects(fixture.opened(redis(options)), { fatal: true, message });
  }
});

run("an error about Sentinels names the option that is wrong", async (fixture) => {
  const mistakes: readonly (readonly [RedisOptions["clientOptions"], RegExp])[] = [
    [{ sentinelPassword: undefined }, /Sentinel at .*NOAUTH.*'clientOptions.sentinelPassword'/],
    [{ sentinelPassword: "wrong" }, /Sentinel at .*WRONGPASS.*'clientOptions.sentinelPassword'/],
    [{ sentinelTLS: undefined }, /Sentinel at .*needs TLS, set 'clientOptions.sentinelTLS'/],
    [{ sentinelTLS: {} }, /Sentinel at .*not trusted.*'clientOptions.sentinelTLS.ca'/],
    [{ name: "other" }, /unknown master name 'other'; check 'clientOptions.name'/],
    [{ enableTLSForSentinelMode: undefined }, /needs TLS.*enableTLSForSentinelMode/],
    [{ tls: {} }, /not trusted.*'clientOptions.tls.ca'/],
    [{ password: "wrong" }, /WRONGPASS.*'credentials'/],
    [
      { sentinels: [{ host: "127.0.0.1", port: sentinels.sentinels[0]!.server.port }] },
      /does not use TLS, so remove 'clientOptions.sentinelTLS'/,
    ],
  ];
  for (const [wrong, message] of mistakes) {
    await assert.rejects(fixture.opened(redis(sentinelOptions(sentinels, wrong))), { message });
  }
});

run(
  "a user who may not subscribe on the Sentinels gets a warning, and still follows a failover",
  async (fixture) => {
    const rules = ["on", ">pw", "+hello", "+sentinel|get-master-addr-by-name"];
    for (const sentinel of sentinels.sentinels) {
      await sentinel.ask([
        "ACL",
        "SETUSER",
        "few",
        ...rules,
      ]);
    }
    const login = { sentinelUsername: "few", sentinelPassword: "pw" };
    const { bq, seen } = fixture.clientOn(redis(sentinelOptions(sentinels, login)));
    await bq.connect();
    await seen.waitFor(() => seen.of("warning").length > 0);
    await sentinels.failOver();
    await eventually(() => seen.of("connected").length > 0 && seen.of("disconnected").length > 0);
    assert.match(seen.of("disconnected")[0]!.error!.message, /the Sentinels reported a new master/);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["setting"]);
    assert.match(seen.of("warning")[0]!.message, /NOPERM.*\+subscribe/);
    await eventually(async () => !await sentinels.pair[0].isMaster());
    await sentinels.settled();
  },
);

run(
  "a publish that the old master takes after a failover has begun is uncertain",
  async (fixture) => {
    const { master, replica } = await sentinels.settled();
    const transport = await fixture.opened(redis(sentinelOptions(sentinels)));
    await eventually(async () =>
      / sub=5 /.test(await sentinels.sentinels[2]!.ask(["CLIENT", "LIST"]))
    );
    await master.ask(["CLIENT", "PAUSE", 60_000, "WRITE"]);
    const late = transport.publish(fixture.queue, MESSAGE);
    await sentinels.failOver();
    await eventually(() => replica.isMaster());
    await master.ask(["CLIENT", "UNPAUSE"]);
    assert.equal((await late)[0]!.status, "uncertain");
    assert.deepEqual(await transport.publish(fixture.queue, MESSAGE), [{ status: "confirmed" }]);
    assert.equal(await replica.ask(["LLEN", fixture.queue]), "1");
    await eventually(async () => !await master.isMaster());
    await sentinels.settled();
  },
);

run("a given client that does not follow its Sentinels causes a warning", async (fixture) => {
  for (const failoverDetector of [false, true]) {
    const { clientOptions } = sentinelOptions(sentinels, { failoverDetector });
    const client = new Redis({ ...clientOptions, lazyConnect: true } as never);
    fixture.onClose(() => client.disconnect());
    const { bq, seen } = fixture.clientOn(redis({ client }));
    await bq.connect();
    const warned = seen.of("warning").map(({ message }) => /failoverDetector/.test(message));
    assert.deepEqual(warned, failoverDetector ? [] : [true]);
  }
}, false);

// Contract: R96.
run(
  "without its replica a stored message is uncertain, and the next is not stored",
  async (fixture) => {
    const { master, replica } = await cluster.settled();
    const transport = await fixture.opened(redis({ ...clusterOptions(cluster), minReplicas: 1 }));
    const publish = async (signal?: AbortSignal): Promise<string> => {
      const [outcome] = await transport.publish(fixture.queue, MESSAGE, signal && { signal });
      return outcome!.status === "confirmed" ? "confirmed" : `${outcome!.status} ${outcome!.error}`;
    };
    assert.equal(await publish(), "confirmed");
    await replica.server.pause();
    try {
      assert.match(
        await publish(),
        /^uncertain .*the master accepted the write, but only 0 of the 1 required/,
      );
      const waits = async (): Promise<number> =>
        Number(/cmdstat_wait:calls=(\d+)/.exec(await master.ask(["INFO", "commandstats"]))![1]);
      const before = await waits();
      const deadline = new AbortController();
      const held = publish(deadline.signal);
      await eventually(async () => await waits() > before + 2);
      deadline.abort();
      assert.doesNotMatch(await held, /^confirmed/);
      assert.equal((await transport.size(fixture.queue)).ready, 2);
    } finally {
      replica.server.resume();
    }
    assert.equal(await publish(), "confirmed");
  },
);

run("minReplicas without the right to WAIT fails before it stores", async (fixture) => {
  const rules = ["on", ">pw", "~*", "+@all", "-wait"];
  for (const node of cluster.nodes) await node.ask(["ACL", "SETUSER", "hasty", ...rules]);
  const credentials = { username: "hasty", password: "pw" };
  const { bq } = fixture.clientOn(
    redis({ ...clusterOptions(cluster), credentials, minReplicas: 1 }),
  );
  await assert.rejects(bq.publish(URN, {}), { fatal: true, message: /NOPERM.*'wait'/ });
  assert.equal((await bq.size(fixture.queue)).ready, 0);
  assert.throws(() => redis({ minReplicas: -1 }), { code: "invalid_option" });
  assert.throws(() => transportFromUrl("redis://localhost?min_replicas=x"), /minReplicas/);
  const client = { call: () => Promise.resolve(null) };
  assert.throws(() => redis({ client, minReplicas: 1 }), /'client' and 'minReplicas'/);
});

for (const own of [true, false]) {
  const whose = own ? "the transport's client" : "a given ioredis Cluster";
  run(`publishes and settles wait for a cluster's failover, ${whose}`, async (fixture) => {
    const { master, replica } = await cluster.settled();
    const given = (): Cluster => {
      const client = new Cluster(cluster.nodes.map(({ port }) => ({ host: "127.0.0.1", port })), {
        lazyConnect: true,
        redisOptions: { password: NODE_PASSWORD, tls: { ca: cluster.ca, servername: "localhost" } },
      });
      client.on("error", () => {});
      fixture.onClose(() => client.disconnect());
      return client;
    };
    const transport = redis(own ? clusterOptions(cluster) : { client: given() });
    const { bq, seen } = fixture.clientOn(transport);
    const killed = Promise.withResolvers<void>();
    fixture.onClose(killed.resolve);
    const runs: unknown[] = [];
    bq.handle(URN, async ({ n }) => {
      runs.push(n);
      await killed.promise;
    });
    await bq.publish(URN, { n: 1 });
    void bq.run({ concurrency: 2 });
    await eventually(() => runs.length === 1);
    await master.ask(["SET", `${cluster.tags.pair}mark`, "1"], ["WAIT", 1, 30_000]);
    // The failover cannot begin before the replica runs again.
    await replica.server.pause();
    await master.server.kill();
    if (own) {
      await seen.waitFor(() => seen.of("disconnected").length === 1);
      await assert.rejects(transport.size(fixture.queue), /Cannot reach Redis/);
      await assert.rejects(Array.fromAsync(transport.queues!()), { code: "connection" });
      await bq.publish(URN, {}, { queue: cluster.tags.other + freshQueue() });
    }
    killed.resolve();
    const published = bq.publish(URN, { n: 2 });
    replica.server.resume();
    await published;
    await eventually(async () => Object.values(await bq.size(fixture.queue)).every((n) => !n));
    assert.deepEqual(runs, [1, 2]);
    if (own) {
      assert.equal(bq.health().ok, true);
      // The only node in the options is dead, and a new blocking connection still finds the cluster.
      await eventually(async () => /cmd=blmove/.test(await replica.ask(["CLIENT", "LIST"])));
    }
    await master.server.restart();
  }, own);
}
