/**
 * A user who may not run one of the scripts' commands: nothing is lost, and all goes on afterwards.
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
const MESSAGES = 12;
/** Leases and delays end only when the test moves the clock. */
const LEASE_MS = 3_600_000;
const DELAY_MS = 600_000;
/** Every command with which a script adds or removes a value. */
const COMMANDS = ["rpush", "lrem", "ltrim", "lpos", "zadd", "zrem", "zremrangebyrank", "lmove"];

for (const layout of ["legacy", "zset"] as const) {
  for (const command of COMMANDS) {
    test(`a user who may not ${command} loses no message, ${layout}`, async () => {
      const { port } = broker();
      const queue = `forbidden-${command}`;
      const user = `${layout}-no-${command}`;
      const server = await RespClient.connect(port);
      const seen = new Set<number>();
      let aheadMs = 0;
      let unsettled = 0;
      const client = (who: string): BabelQueue => {
        const transport: RedisOptions = {
          url: `redis://${who}127.0.0.1:${port}`,
          layout,
          retryAfterMs: LEASE_MS,
        };
        const options: BabelQueueOptions = {
          queue,
          deadLetter: true,
          maxAttempts: 3,
          concurrency: 3,
          pollTimeoutMs: 100,
          shutdownTimeoutMs: 2_000,
          clock: { ...systemClock, now: () => Date.now() + aheadMs },
          onEvent: ({ type }) => void (type === "settleFailed" && unsettled++),
        };
        return new BabelQueue(redis(transport), options).handle(URN, (data) => {
          // A third of them fail once, so that retries are tried too.
          const id = data["n"] as number;
          if (id % 3 === 0 && !seen.has(id + 1_000)) {
            seen.add(id + 1_000);
            throw new Error("once");
          }
          seen.add(id);
        });
      };
      const admin = client("");
      const remaining = async (): Promise<number> => {
        const { ready, delayed, inFlight } = await admin.transport.size!(queue);
        return ready + delayed + inFlight;
      };
      try {
        await admin.publishMany(Array.from({ length: MESSAGES }, (_, n) => ({
          message: URN,
          data: { n },
          ...(layout === "zset" && n % 2 === 0 ? { delayMs: DELAY_MS } : {}),
        })));
        // These messages stay reserved until their lease ends.
        const { signal } = new AbortController();
        const lost = (): void => {};
        const left = await admin.transport.subscribe(queue, {
          prefetch: 5,
          receiving: signal,
          lost,
        });
        const { length: abandoned } = await left.receive(5, 0);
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
        const restricted = client(`${user}:pw@`);
        let ended = false;
        const run = restricted.run().catch(() => {}).finally(() => ended = true);
        /** Waits until the worker has stopped at its error, or has tried all but that many messages. */
        const workedDownTo = (count: number): Promise<boolean> =>
          eventually(async () => ended || await remaining() - unsettled <= count);
        await workedDownTo(abandoned + (layout === "zset" ? MESSAGES / 2 : 0));
        aheadMs += 2 * DELAY_MS;
        await workedDownTo(abandoned);
        aheadMs += 2 * LEASE_MS;
        await workedDownTo(0);
        await restricted.close();
        await run;
        aheadMs += 2 * LEASE_MS;
        const working = admin.run();
        await eventually(() =>
          Array.from({ length: MESSAGES }, (_, n) => n).every((n) => seen.has(n))
        );
        await eventually(async () => await remaining() === 0);
        await admin.stop();
        await working;
        assert.equal((await admin.transport.size!(`${queue}.dlq`)).ready, 0);
      } finally {
        await admin.close();
        await server.call("ACL", "DELUSER", user);
        await server.close();
      }
    }, { ignore });
  }
}
