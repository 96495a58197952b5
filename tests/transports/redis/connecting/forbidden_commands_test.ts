/**
 * Tests that the Lua scripts lose no message if the ACL forbids one of their commands
 * (`transports/redis/lua/`). Redis does not roll back a script that fails halfway.
 *
 * A _restricted_ worker, whose user may not run the command, does as much as it can. An _admin_
 * worker with all permissions must then be able to handle every remaining message.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { redis, type RedisOptions } from "@bq/redis";
import { systemClock } from "@bq/core/codec";
import {
  absentRedis,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";

const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

const URN = "urn:babel:orders:created";
const MESSAGE_COUNT = 12;
/** Leases and delays expire only when the test moves the clock. */
const LEASE_MS = 3_600_000;
const DELAY_MS = 600_000;
/** Every command with which a script adds or removes a value. */
const COMMANDS = ["rpush", "lrem", "ltrim", "lpos", "zadd", "zrem", "zremrangebyrank", "lmove"];

for (const layout of ["legacy", "zset"] as const) {
  for (const command of COMMANDS) {
    test(`no message is lost if the worker's user may not run ${command} (${layout})`, async () => {
      const { port } = broker();
      const queue = `forbidden-${command}`;
      const user = `${layout}-no-${command}`;
      const server = await RespClient.connect(port);
      const handled = new Set<number>();
      const failedOnce = new Set<number>();
      let aheadMs = 0;
      let failedSettles = 0;
      const createClient = (userInfo: string): BabelQueue => {
        const transport: RedisOptions = {
          url: `redis://${userInfo}127.0.0.1:${port}`,
          layout,
          retryAfterMs: LEASE_MS,
        };
        const options: BabelQueueOptions = {
          queue,
          retry: { baseMs: 0 },
          maxAttempts: 3,
          concurrency: 3,
          pollTimeoutMs: 100,
          shutdownTimeoutMs: 2_000,
          clock: { ...systemClock, now: () => Date.now() + aheadMs },
          onEvent: ({ type }) => {
            if (type === "settleFailed") failedSettles++;
          },
        };
        return new BabelQueue(redis(transport), options).handle(URN, (data) => {
          // A third of the messages fail once, so that the test covers retries too.
          const id = data["n"] as number;
          if (id % 3 === 0 && !failedOnce.has(id)) {
            failedOnce.add(id);
            throw new Error("once");
          }
          handled.add(id);
        });
      };
      const admin = createClient("");
      const countRemaining = async (): Promise<number> => {
        const { ready, delayed, inFlight } = await admin.transport.size!(queue);
        return ready + delayed + inFlight;
      };
      try {
        await admin.publishMany(Array.from({ length: MESSAGE_COUNT }, (_, n) => ({
          message: URN,
          data: { n },
          ...(layout === "zset" && n % 2 === 0 ? { delayMs: DELAY_MS } : {}),
        })));
        // These messages stay reserved until their leases expire.
        const { signal } = new AbortController();
        const lost = (): void => {};
        const abandoningSubscription = await admin.transport.subscribe(queue, {
          prefetch: 5,
          receiving: signal,
          lost,
        });
        const { length: abandoned } = await abandoningSubscription.receive(5, 0);

        await server.call(
          "ACL",
          "SETUSER",
          user,
          "reset",
          "on",
          ">pw",
          "~*",
          "&*",
          "+@all",
          `-${command}`,
        );
        const restricted = createClient(`${user}:pw@`);
        let hasStopped = false;
        const restrictedRun = restricted.run().catch(() => {}).finally(() => hasStopped = true);
        /** Waits until the worker has failed, or has tried all but `count` messages. */
        const waitUntilUntriedAtMost = (count: number): Promise<boolean> =>
          eventually(async () => hasStopped || await countRemaining() - failedSettles <= count);

        // The restricted worker gets the ready messages, then the delayed ones (half of the
        // messages, on zset only), and then the abandoned ones.
        await waitUntilUntriedAtMost(abandoned + (layout === "zset" ? MESSAGE_COUNT / 2 : 0));
        aheadMs += 2 * DELAY_MS;
        await waitUntilUntriedAtMost(abandoned);
        aheadMs += 2 * LEASE_MS;
        await waitUntilUntriedAtMost(0);
        await restricted.close();
        await restrictedRun;

        // Any leases that the restricted worker left expire, and the admin worker takes over.
        aheadMs += 2 * LEASE_MS;
        const adminRun = admin.run();
        await eventually(() =>
          Array.from({ length: MESSAGE_COUNT }, (_, n) => n).every((n) => handled.has(n))
        );
        await eventually(async () => await countRemaining() === 0);
        await admin.stop();
        await adminRun;
        assert.equal((await admin.transport.size!(`${queue}.dlq`)).ready, 0);
      } finally {
        await admin.close();
        await server.call("ACL", "DELUSER", user);
        await server.close();
      }
    }, { ignore });
  }
}
