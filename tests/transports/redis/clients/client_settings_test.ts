/**
 * Tests the client adapters (`transports/redis/clients/`) with setups that an application may
 * already have: `keyPrefix`, auto-pipelining, `stringNumbers`, a process that gets frozen, and
 * Redis 6.0.
 *
 * An error or a `setting` warning reports a client setting that has no effect
 * (`connecting/ignored_settings.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { diagnose } from "@bq/core/operations";
import { redis, redisCompanion } from "@bq/redis";
import { ioredisClient } from "../../../../transports/redis/clients/ioredis.ts";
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

/** Returns client options for a new queue, and an array that collects the warnings with `code`. */
function recordWarnings(code: string) {
  const warnings: string[] = [];
  const onEvent = (event: object): void => {
    if (Object(event).code === code) warnings.push(Object(event).message);
  };
  return { warnings, options: { queue: freshQueue(), deadLetter: true, onEvent } };
}

test("a client's keyPrefix is refused only if the client does not apply it", async () => {
  const { url } = broker();
  const keyPrefix = "shop:";
  const unprefixed = new Redis(url);
  const rows = [
    { name: "ioredis", client: new Redis(url, { keyPrefix }), appliesPrefix: true },
    {
      name: "iovalkey with auto-pipelining",
      client: new Valkey(url, { keyPrefix, enableAutoPipelining: true }),
      appliesPrefix: true,
    },
    { name: "iovalkey", client: new Valkey(url, { keyPrefix }), appliesPrefix: false },
    {
      name: "node-redis",
      client: await createClient({ url, keyPrefix }).connect(),
      appliesPrefix: false,
    },
  ] as const;
  try {
    for (const { name, client, appliesPrefix } of rows) {
      const { warnings, options } = recordWarnings("setting");
      const bq = new BabelQueue(redis(client), options);
      try {
        const publishing = bq.publish(URN, {});
        if (appliesPrefix) await publishing;
        else await assert.rejects(publishing, { code: "invalid_option", message: /'keyPrefix'/ });
        assert.equal(await unprefixed.llen(keyPrefix + options.queue), Number(appliesPrefix), name);
        assert.equal(await unprefixed.llen(options.queue), 0, name);
        assert.deepEqual(warnings, [], name);
      } finally {
        await bq.close();
      }
    }
  } finally {
    await Promise.all([unprefixed.quit(), ...rows.map(({ client }) => client.quit())]);
  }
}, { ignore });

test(
  "a companion is refused if its URL and clientOptions.db name different databases",
  async () => {
    const { options } = recordWarnings("setting");
    const companion = redisCompanion(`${broker().url}/0`, { clientOptions: { db: 3 } });
    const bq = new BabelQueue(redis(broker().url), { ...options, companion });
    try {
      await assert.rejects(new Jobs(bq).publish(URN, {}), /'db'.*keys stay the same/);
    } finally {
      await bq.close();
    }
  },
  { ignore },
);

for (
  const { name, Client } of [{ name: "ioredis", Client: Redis }, {
    name: "iovalkey",
    Client: Valkey,
  }] as const
) {
  test(`${name} with auto-pipelining runs jobs, and returns HGETALL as a flat list`, async () => {
    const client = new (Client as typeof Redis)(broker().url, { enableAutoPipelining: true });
    try {
      const { options } = recordWarnings("setting");
      const bq = new BabelQueue(redis(client), { ...options, companion: true });
      try {
        const jobs = new Jobs(bq);
        const id = await jobs.publish(URN, {});
        // The publish must not overtake the LLEN, which therefore counts only the job.
        const [lengthBeforePublish] = await Promise.all([
          client.llen(options.queue),
          bq.publish(URN, {}),
        ]);
        assert.equal(lengthBeforePublish, 1);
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

test("an iovalkey Cluster with auto-pipelining sends each script to the right node", async () => {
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

test("with stringNumbers, dead-lettering a message is not reported as expired", async () => {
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

test(
  "status() and cancel() work on a job after the connection died in a frozen process",
  async () => {
    const proxy = await startProxy(broker().port);
    const { now } = Date;
    try {
      const { options } = recordWarnings("setting");
      const transport = redis(`redis://127.0.0.1:${proxy.port}`);
      const bq = new BabelQueue(transport, { ...options, companion: true });
      try {
        const jobs = new Jobs(bq);
        const id = await jobs.publish(URN, {});
        // Simulates resuming a frozen process: the clock has jumped, and the connection is dead.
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
  },
  { ignore },
);

test(
  "without LMOVE, consume() and diagnose() ask for Redis 6.2, but only in the legacy layout",
  async () => {
    const oldServer = await startRedis({ conf: [["rename-command", "LMOVE hidden"]] });
    try {
      for (const layout of ["legacy", "zset"] as const) {
        const bq = new BabelQueue(
          redis(oldServer.url, { layout }),
          recordWarnings("setting").options,
        );
        try {
          await bq.handle(URN, () => {}).publish(URN, {});
          const findings = JSON.stringify(await diagnose(bq));
          assert.equal(/Redis 6\.2/.test(findings), layout === "legacy", `${layout}: ${findings}`);
          const consumed = bq.consume({ waitMs: 0 });
          if (layout === "legacy") await assert.rejects(consumed, /Redis 6\.2/);
          else assert.equal((await consumed).handled, 1);
        } finally {
          await bq.close();
        }
      }
    } finally {
      await oldServer.stop();
    }
  },
  { ignore },
);
