/**
 * Clients and servers as applications already have them: prefixes, automatic pipelines, numbers as text, Redis 6.0.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { diagnose } from "@bq/core/operations";
import { ioredisClient, redis, redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import { Cluster as ValkeyCluster, Redis as Valkey } from "iovalkey";
import { createClient } from "redis";
import { type RedisReply, replyText } from "../../../../transports/redis/client.ts";
import {
  absentRedis,
  brokerOfFile,
  startProxy,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { NODE_PASSWORD, startRedisCluster } from "../../../fixtures/brokers/redis_nodes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

/** Returns options for a client on a new queue, and the list that gets its warnings of one code. */
function watching(code: string) {
  const warnings: string[] = [];
  const onEvent = (event: object): void => {
    if (Object(event).code === code) warnings.push(Object(event).message);
  };
  return { warnings, options: { queue: freshQueue(), deadLetter: true, onEvent } };
}

test("a client's keyPrefix gets a warning exactly when the keys lack it", async () => {
  const { url } = broker();
  const keyPrefix = "shop:";
  const plain = new Redis(url);
  const rows = [
    [new Redis(url, { keyPrefix }), 0],
    [new Valkey(url, { keyPrefix, enableAutoPipelining: true }), 0],
    [new Valkey(url, { keyPrefix }), 1],
    [await createClient({ url, keyPrefix }).connect(), 1],
  ] as const;
  try {
    for (const [client, lost] of rows) {
      const { warnings, options } = watching("setting");
      const bq = new BabelQueue(redis(client), options);
      try {
        await bq.publish(URN, {});
        assert.equal(await plain.llen((lost ? "" : keyPrefix) + options.queue), 1);
        assert.equal(warnings.length, lost);
      } finally {
        await bq.close();
      }
    }
  } finally {
    await Promise.all([plain.quit(), ...rows.map(([client]) => client.quit())]);
  }
}, { ignore });

test("a companion warns of its own ignored setting", async () => {
  const { warnings, options } = watching("setting");
  const companion = redisCompanion(`${broker().url}/0`, { clientOptions: { db: 3 } });
  const bq = new BabelQueue(redis(broker().url), { ...options, companion });
  try {
    await new Jobs(bq).publish(URN, {});
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /companion.*'db'/);
  } finally {
    await bq.close();
  }
}, { ignore });

for (const [name, Client] of [["ioredis", Redis], ["iovalkey", Valkey]] as const) {
  test(`jobs run in the automatic pipelines of ${name}, and a hash is read as a list`, async () => {
    const client = new (Client as typeof Redis)(broker().url, { enableAutoPipelining: true });
    try {
      const { options } = watching("setting");
      const bq = new BabelQueue(redis(client), { ...options, companion: true });
      try {
        const jobs = new Jobs(bq);
        const id = await jobs.publish(URN, {});
        const [earlier] = await Promise.all([client.llen(options.queue), bq.publish(URN, {})]);
        assert.equal(earlier, 1, "a publish overtakes no earlier command");
        jobs.handle(URN, () => "né");
        void bq.run();
        assert.equal(await jobs.result(id), "né");
      } finally {
        await bq.close();
      }
      await client.hset(name, "clé", "é");
      const hash = await ioredisClient(client).call(["HGETALL", name]) as RedisReply[];
      assert.deepEqual(hash.map(replyText), ["clé", "é"]);
    } finally {
      await client.quit();
    }
  }, { ignore });
}

test("scripts reach their nodes on a cluster of iovalkey with automatic pipelines", async () => {
  const cluster = await startRedisCluster();
  const client = new ValkeyCluster([{
    host: "127.0.0.1",
    port: cluster.nodes[0]!.port,
  }], {
    enableAutoPipelining: true,
    redisOptions: { password: NODE_PASSWORD, tls: { ca: cluster.ca, servername: "localhost" } },
  });
  try {
    const bq = new BabelQueue(redis(client, { layout: "zset" }), { onEvent() {} });
    try {
      const queues = ["{a}", "{b}", "{c}"];
      await Promise.all(queues.map((queue) => bq.publish(URN, {}, { queue })));
      const sizes = await Promise.all(queues.map((queue) => bq.size(queue)));
      assert.deepEqual(sizes.map(({ ready }) => ready), [1, 1, 1]);
      const { handled } = await bq.handle(URN, () => {}).consume({ queue: "{b}", waitMs: 0 });
      assert.equal(handled, 1);
    } finally {
      await bq.close();
    }
  } finally {
    client.disconnect();
    await cluster.stop();
  }
}, { ignore });

test("with stringNumbers, a dead letter does not count as expired", async () => {
  const events: string[] = [];
  const queue = freshQueue();
  const bq = new BabelQueue(redis(`${broker().url}?stringNumbers=1`), {
    queue,
    deadLetter: true,
    maxAttempts: 1,
    onEvent: (event) => void events.push(JSON.stringify(event)),
  });
  try {
    await bq.handle(URN, () => Promise.reject(new Error("no"))).publish(URN, {});
    await bq.consume({ waitMs: 0 });
    assert.equal((await bq.size(`${queue}.dlq`)).ready, 1);
    assert.doesNotMatch(events.join(), /"expired"/);
  } finally {
    await bq.close();
  }
}, { ignore });

test("a job is read and cancelled after a freeze in which the connection has died", async () => {
  const proxy = await startProxy(broker().port);
  const { now } = Date;
  try {
    const { options } = watching("setting");
    const transport = redis(`redis://127.0.0.1:${proxy.port}`);
    const bq = new BabelQueue(transport, { ...options, companion: true });
    try {
      const jobs = new Jobs(bq);
      const id = await jobs.publish(URN, {});
      const thawAfter = (ms: number): void => {
        Date.now = () => now() + ms;
        proxy.cut();
      };
      thawAfter(60_000);
      assert.equal((await jobs.status(id))?.state, "waiting");
      thawAfter(120_000);
      await jobs.cancel(id);
      await eventually(async () => (await jobs.status(id))?.state === "cancelled");
    } finally {
      await bq.close();
    }
  } finally {
    Date.now = now;
    await proxy.close();
  }
}, { ignore });

test(
  "without LMOVE, the worker and the diagnosis of the legacy layout name Redis 6.2",
  async () => {
    const old = await startRedis({ conf: [["rename-command", "LMOVE hidden"]] });
    try {
      for (const layout of ["legacy", "zset"] as const) {
        const bq = new BabelQueue(redis(old.url, { layout }), watching("setting").options);
        try {
          await bq.handle(URN, () => {}).publish(URN, {});
          assert.equal(/Redis 6\.2/.test(JSON.stringify(await diagnose(bq))), layout === "legacy");
          const consumed = bq.consume({ waitMs: 0 });
          if (layout === "legacy") await assert.rejects(consumed, /Redis 6\.2/);
          else assert.equal((await consumed).handled, 1);
        } finally {
          await bq.close();
        }
      }
    } finally {
      await old.stop();
    }
  },
  { ignore },
);
