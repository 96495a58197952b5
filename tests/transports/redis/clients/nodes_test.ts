/**
 * Tests configuration errors, failovers and `minReplicas` on a cluster and with Sentinels
 * (`transports/redis/clients/cluster.ts`, `sentinels.ts`, `replica_wait.ts`).
 *
 * The tests share their servers, which require TLS and passwords. The _pair_ is a master and its
 * replica, and each test's queue is stored on it. A publish is _uncertain_ if the message may or
 * may not have been stored.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { redis, type RedisOptions } from "@bq/redis";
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
    async () => {
      [cluster, sentinels] = await Promise.all([startRedisCluster(), startSentinels()]);
    },
    async () => void await Promise.all([cluster?.stop(), sentinels?.stop()]),
  );
}

function testOnNodes(
  name: string,
  work: (fixture: QueueFixture) => Promise<void>,
  { sanitize } = { sanitize: true },
): void {
  const fixture = (): QueueFixture => new QueueFixture(cluster.tags.pair + freshQueue());
  test(name, () => fixture().run(work), { ignore, sanitize, timeoutMs: 180_000 });
}

testOnNodes(
  "open() rejects an untrusted cluster certificate, and names the option to set",
  async (fixture) => {
    const message = /not trusted.*'clientOptions.tls.ca'/;
    for (const tls of [undefined, { ca: cluster.ca }]) {
      const options = { ...clusterOptions(cluster), clientOptions: { tls } };
      await assert.rejects(
        fixture.opened(redis(options)),
        { fatal: true, message },
        `expected a fatal ${message} with ${tls ? "a CA but no servername" : "no TLS options"}`,
      );
    }
  },
);

testOnNodes(
  "open() rejects a wrong Sentinel configuration, and names the option to fix",
  async (fixture) => {
    const mistakes: readonly { overrides: RedisOptions["clientOptions"]; message: RegExp }[] = [
      {
        overrides: { sentinelPassword: undefined },
        message: /Sentinel at .*NOAUTH.*'clientOptions.sentinelPassword'/,
      },
      {
        overrides: { sentinelPassword: "wrong" },
        message: /Sentinel at .*WRONGPASS.*'clientOptions.sentinelPassword'/,
      },
      {
        overrides: { sentinelTLS: undefined },
        message: /Sentinel at .*needs TLS, set 'clientOptions.sentinelTLS'/,
      },
      {
        overrides: { sentinelTLS: {} },
        message: /Sentinel at .*not trusted.*'clientOptions.sentinelTLS.ca'/,
      },
      {
        overrides: { name: "other" },
        message: /unknown master name 'other'; check 'clientOptions.name'/,
      },
      {
        overrides: { tls: undefined },
        message: /needs TLS, set 'clientOptions.tls' for the master/,
      },
      { overrides: { tls: {} }, message: /not trusted.*'clientOptions.tls.ca'/ },
      { overrides: { password: "wrong" }, message: /WRONGPASS.*'credentials'/ },
      {
        overrides: {
          sentinels: [{ host: "127.0.0.1", port: sentinels.sentinels[0]!.server.port }],
        },
        message: /does not use TLS, remove 'clientOptions.sentinelTLS'/,
      },
    ];
    for (const { overrides, message } of mistakes) {
      const opening = fixture.opened(redis(sentinelOptions(sentinels, overrides)));
      await assert.rejects(
        opening.then(() => assert.fail(`open() accepted ${inspect(overrides)}`)),
        { message },
      );
    }
  },
);

testOnNodes(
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

    // Without a subscription, the transport finds the new master by polling.
    await sentinels.failOver();
    await eventually(() => seen.of("connected").length > 0 && seen.of("disconnected").length > 0);
    assert.match(seen.of("disconnected")[0]!.error!.message, /the Sentinels reported a new master/);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["setting"]);
    assert.match(seen.of("warning")[0]!.message, /NOPERM.*\+subscribe/);

    // Let the failover finish before the next test.
    await eventually(async () => !await sentinels.pair[0].isMaster());
    await sentinels.settled();
  },
);

testOnNodes(
  "a publish that the old master accepts after a failover has begun is uncertain",
  async (fixture) => {
    const { master, replica } = await sentinels.settled();
    const transport = await fixture.opened(redis(sentinelOptions(sentinels)));
    // Wait until the transport subscribes to the five failover events on the leading Sentinel.
    await eventually(async () =>
      / sub=5 /.test(await sentinels.sentinels[2]!.ask(["CLIENT", "LIST"]))
    );

    // The old master holds back the publish until its replica has been promoted.
    await master.ask(["CLIENT", "PAUSE", 60_000, "WRITE"]);
    const pendingPublish = transport.publish(fixture.queue, MESSAGE);
    await sentinels.failOver();
    await eventually(() => replica.isMaster());
    await master.ask(["CLIENT", "UNPAUSE"]);
    assert.equal((await pendingPublish)[0]!.status, "uncertain");

    // Only the next publish reaches the new master.
    assert.deepEqual(await transport.publish(fixture.queue, MESSAGE), [{ status: "confirmed" }]);
    assert.equal(await replica.ask(["LLEN", fixture.queue]), "1");

    // Let the failover finish before the next test.
    await eventually(async () => !await master.isMaster());
    await sentinels.settled();
  },
);

testOnNodes(
  "a user's Sentinel client is refused unless it sets failoverDetector",
  async (fixture) => {
    for (const failoverDetector of [false, true]) {
      const { clientOptions } = sentinelOptions(sentinels, {
        failoverDetector,
        enableTLSForSentinelMode: true,
      });
      const client = new Redis({ ...clientOptions, lazyConnect: true } as never);
      fixture.onClose(() => client.disconnect());
      const { bq, seen } = fixture.clientOn(redis({ client }));
      if (failoverDetector) await bq.connect();
      else {await assert.rejects(bq.connect(), {
          code: "invalid_option",
          message: /failoverDetector/,
        });}
      assert.deepEqual(seen.of("warning"), []);
    }
  },
  { sanitize: false },
);

for (const kind of ["a cluster", "Sentinels"]) {
  testOnNodes(`with ${kind}, a publish waits for the replica by default`, async (fixture) => {
    const isCluster = kind === "a cluster";
    const { master } = await (isCluster ? cluster : sentinels).settled();
    await eventually(async () => /lag=0/.test(await master.ask(["INFO", "replication"])));
    const countWaits = async (): Promise<number> =>
      Number(/cmdstat_wait:calls=(\d+)/.exec(await master.ask(["INFO", "commandstats"]))?.[1] ?? 0);
    const waitsBefore = await countWaits();
    const options = isCluster ? clusterOptions(cluster) : sentinelOptions(sentinels);
    const { bq } = fixture.clientOn(redis(options));
    await bq.publish("urn:babel:orders:created", {}, { queue: cluster.tags.pair + fixture.queue });
    assert.equal(await countWaits(), waitsBefore + 1);
  });
}

// Contract: R96.
testOnNodes(
  "with minReplicas and a paused replica, one publish is uncertain, and the next is not stored",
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

      // The transport now sends WAIT before it writes. Abort the next publish after a few WAITs.
      const countWaitCalls = async (): Promise<number> =>
        Number(/cmdstat_wait:calls=(\d+)/.exec(await master.ask(["INFO", "commandstats"]))![1]);
      const waitCallsBefore = await countWaitCalls();
      const deadline = new AbortController();
      const blockedPublish = publish(deadline.signal);
      await eventually(async () => await countWaitCalls() > waitCallsBefore + 2);
      deadline.abort();
      assert.doesNotMatch(await blockedPublish, /^confirmed/);
      // The master has only the confirmed message and the uncertain one.
      assert.equal((await transport.size(fixture.queue)).ready, 2);
    } finally {
      replica.server.resume();
    }
    assert.equal(await publish(), "confirmed");
  },
);

testOnNodes(
  "with minReplicas, publish() rejects and stores nothing if the ACL denies WAIT",
  async (fixture) => {
    const rules = ["on", ">pw", "~*", "+@all", "-wait"];
    for (const node of cluster.nodes) await node.ask(["ACL", "SETUSER", "hasty", ...rules]);
    const credentials = { username: "hasty", password: "pw" };
    const { bq } = fixture.clientOn(
      redis({ ...clusterOptions(cluster), credentials, minReplicas: 1 }),
    );
    await assert.rejects(bq.publish(URN, {}), { fatal: true, message: /NOPERM.*'wait'/ });
    assert.equal((await bq.size(fixture.queue)).ready, 0);

    // An invalid use of `minReplicas` throws when the transport is created.
    assert.throws(() => redis({ minReplicas: -1 }), { code: "invalid_option" });
    assert.throws(() => redis("redis://localhost?min_replicas=x"), /minReplicas/);
    const client = { call: () => Promise.resolve(null) };
    assert.throws(() => redis({ client, minReplicas: 1 }), /'client' and 'minReplicas'/);
  },
);

for (const isOwnClient of [true, false]) {
  const whose = isOwnClient ? "the transport's client" : "a user's ioredis Cluster";
  testOnNodes(
    `publishes and acknowledgements wait for a cluster's failover, ${whose}`,
    async (fixture) => {
      const { master, replica } = await cluster.settled();
      const createUserClient = (): Cluster => {
        const client = new Cluster(cluster.nodes.map(({ port }) => ({ host: "127.0.0.1", port })), {
          lazyConnect: true,
          redisOptions: {
            password: NODE_PASSWORD,
            tls: { ca: cluster.ca, servername: "localhost" },
          },
        });
        client.on("error", () => {});
        fixture.onClose(() => client.disconnect());
        return client;
      };
      const transport = redis(
        isOwnClient ? clusterOptions(cluster) : { client: createUserClient() },
      );
      const { bq, seen } = fixture.clientOn(transport);
      const killed = Promise.withResolvers<void>();
      fixture.onClose(killed.resolve);
      const started: unknown[] = [];
      bq.handle(URN, async ({ n }) => {
        started.push(n);
        await killed.promise;
      });

      // Message 1 is running, and its reservation has reached the replica.
      await bq.publish(URN, { n: 1 });
      void bq.run({ concurrency: 2 });
      await eventually(() => started.length === 1);
      await master.ask(["SET", `${cluster.tags.pair}mark`, "1"], ["WAIT", 1, 30_000]);

      // The master dies. The failover cannot begin before the replica is resumed.
      await replica.server.pause();
      await master.server.kill();
      if (isOwnClient) {
        await seen.waitFor(() => seen.of("disconnected").length === 1);
        await assert.rejects(transport.size(fixture.queue), /Cannot reach Redis/);
        await assert.rejects(Array.fromAsync(transport.queues!()), { code: "connection" });
        // Queues on the other masters still work.
        await bq.publish(URN, {}, { queue: cluster.tags.other + freshQueue() });
      }

      // The acknowledgement of message 1 and the publish of message 2 start during the outage.
      killed.resolve();
      const published = bq.publish(URN, { n: 2 });
      replica.server.resume();
      await published;
      await eventually(async () => Object.values(await bq.size(fixture.queue)).every((n) => !n));
      assert.deepEqual(started, [1, 2]);
      if (isOwnClient) {
        assert.equal(bq.health().ok, true);
        // The only configured node is dead, but a new blocking connection still finds the cluster.
        await eventually(async () => /cmd=blmove/.test(await replica.ask(["CLIENT", "LIST"])));
      }
      await master.server.restart();
    },
    { sanitize: isOwnClient },
  );
}
