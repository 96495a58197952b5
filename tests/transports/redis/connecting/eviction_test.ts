/**
 * Tests that a server which may evict queues is refused (`transports/redis/connecting/eviction.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { redis, redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import { transportOf } from "../../../../cli/setup/brokers.ts";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";

const URN = "urn:babel:orders:created";
const REFUSAL = /'allkeys-lru'.*'noeviction'.*'allowEviction'/;
const DELAYED = { delayMs: 60_000, cancelable: true };
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

async function configure(policy: string, maxmemory: string): Promise<void> {
  const server = await RespClient.connect(broker().port);
  await server.call("CONFIG", "SET", "maxmemory-policy", policy);
  await server.call("CONFIG", "SET", "maxmemory", maxmemory);
  await server.close();
}

function evictionTest(
  name: string,
  work: (fixture: QueueFixture, url: string) => Promise<void>,
): void {
  test(name, async () => {
    await configure("allkeys-lru", "100mb");
    await new QueueFixture().run((fixture) => work(fixture, broker().url));
  }, { ignore });
}

evictionTest("a publisher and a worker refuse an evicting server", async (fixture, url) => {
  const { bq } = fixture.clientOn(redis(url));
  await assert.rejects(bq.publish(URN, {}), { code: "invalid_option", message: REFUSAL });
  await assert.rejects(bq.handle(URN, () => {}).run(), {
    code: "invalid_option",
    message: REFUSAL,
  });
});

evictionTest(
  "a companion refuses an evicting server, unless it has allowEviction",
  async (fixture, url) => {
    const refusing = fixture.clientOn(memory(), { companion: redisCompanion(url) });
    await assert.rejects(refusing.bq.publish(URN, {}, DELAYED), REFUSAL);
    const companion = redisCompanion(url, { allowEviction: true });
    await fixture.clientOn(memory(), { companion }).bq.publish(URN, {}, DELAYED);
  },
);

evictionTest(
  "a worker whose companion is refused fails at its start, instead of ignoring a pause",
  async (fixture, url) => {
    const operator = fixture.clientOn(memory(), {
      companion: redisCompanion(url, { allowEviction: true }),
    });
    await (await companionAdmin(operator.bq)).pause(fixture.queue);
    const { bq, seen } = fixture.clientOn(memory(), { companion: redisCompanion(url) });
    await bq.handle(URN, () => {}).publish(URN, {});

    const refusal = { code: "invalid_option", message: REFUSAL };
    await assert.rejects(bq.consume({ maxMessages: 1 }), refusal);
    await assert.rejects(bq.run(), refusal);
    assert.equal(seen.of("handled").length, 0);

    await configure("noeviction", "0");
    await (await companionAdmin(operator.bq)).resume(fixture.queue);
    assert.equal((await bq.consume({ maxMessages: 1 })).handled, 1);
  },
);

test(
  "a worker fails at its start if its companion has a setting that would be ignored",
  async () => {
    await configure("noeviction", "0");
    await new QueueFixture().run(async (fixture) => {
      // ioredis has no option `ssl`, so the connection would not use TLS.
      const companion = redisCompanion(broker().url, { clientOptions: { ssl: true } as never });
      const { bq } = fixture.clientOn(memory(), { companion });
      bq.handle(URN, () => {});

      await assert.rejects(bq.run(), { code: "invalid_option", message: /'ssl'.*no effect/ });
    });
  },
  { ignore },
);

evictionTest(
  "allowEviction, allow_eviction and the tools accept an evicting server",
  async (fixture, url) => {
    const transports = [
      redis(url, { allowEviction: true }),
      redis(`${url}?allow_eviction=1`),
      await transportOf(url),
    ];
    for (const transport of transports) {
      await fixture.clientOn(transport, { companion: true }).bq.publish(URN, {}, DELAYED);
    }
    assert.throws(() => redis(url, { allowEviction: "yes" as never }), /'allowEviction'/);
  },
);

evictionTest("a policy that cannot evict a queue is accepted", async (fixture, url) => {
  for (const [policy, maxmemory] of [["volatile-lru", "100mb"], ["allkeys-lru", "0"]] as const) {
    await configure(policy, maxmemory);
    await fixture.clientOn(redis(url)).bq.publish(URN, {});
  }
});

evictionTest(
  "a later change of policy stops neither a client nor its companion",
  async (fixture, url) => {
    await configure("noeviction", "0");
    const { bq } = fixture.clientOn(redis(url), { companion: true });
    await bq.publish(URN, {});
    await configure("allkeys-lru", "100mb");
    await bq.publish(URN, {}, DELAYED);
  },
);

/** What hosted services report in `INFO memory`, and the refusal if they may evict a queue. */
const HOSTED_INFOS: readonly (readonly [info: string, refusal?: RegExp])[] = [
  ["maxmemory:1000 maxmemory_policy:optimistic-volatile", /turn off eviction.*'allowEviction'/],
  ["maxmemory:1000 maxmemory_policy:eviction", /turn off the server's cache_mode/],
  ["maxmemory_policy:allkeys-lru", REFUSAL],
  ["maxmemory:0 maxmemory_policy:eviction"],
  ["maxmemory_policy:volatile-lru"],
  ["maxmemory:1000 maxmemory_policy:unheard-of"],
  ["maxmemory:1000"],
];

for (const [info, refusal] of HOSTED_INFOS) {
  evictionTest(
    `a server that reports '${info}' is ${refusal ? "refused" : "accepted"}`,
    async (fixture, url) => {
      const client = new Redis(url);
      const sendCommand = client.sendCommand.bind(client);
      client.sendCommand = (command, ...rest) =>
        `${command.name} ${command.args}`.toLowerCase() === "info memory"
          ? Promise.resolve(`${info.replaceAll(" ", "\r\n")}\r\n`)
          : sendCommand(command, ...rest);
      const { bq } = fixture.clientOn(redis({ client }));
      try {
        const published = bq.publish(URN, {});
        await (refusal ? assert.rejects(published, { message: refusal }) : published);
      } finally {
        await bq.close();
        await client.quit();
      }
    },
  );
}
