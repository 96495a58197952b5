/**
 * Tests the outcome of a publish after client errors (`transports/redis/publisher.ts`,
 * `errors.ts`).
 *
 * A publish is _failed_ only if the message was certainly not stored. If any try may have stored
 * it, the publish is _uncertain_. That includes tries that the user's client repeats by itself.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { redis, type RedisClient } from "@bq/redis";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";

/** How an ioredis `Cluster` reports that its own retries ran out. It quotes only the last error. */
const GAVE_UP = "Too many Cluster redirections. Last error: ";
/** Marks an error that arrives after the client has reconnected and resent the command. */
const RESENT = "resent: ";

/** `errors` has the client's error for each successive try. */
const CASES: readonly { errors: readonly string[]; status: string }[] = [
  { errors: ["CLUSTERDOWN The cluster is down"], status: "failed" },
  { errors: ["READONLY replica", "OOM no memory"], status: "failed" },
  { errors: [`${GAVE_UP}Error: Connection is closed.`], status: "uncertain" },
  { errors: [`${GAVE_UP}ReplyError: CLUSTERDOWN The cluster is down`], status: "uncertain" },
  {
    errors: [`${GAVE_UP}Error: Connection is closed.`, "CLUSTERDOWN The cluster is down"],
    status: "uncertain",
  },
  { errors: [`${GAVE_UP}Error: Connection is closed.`, "OOM no memory"], status: "uncertain" },
  { errors: [`${RESENT}OOM no memory`], status: "uncertain" },
  { errors: [`${RESENT}READONLY replica`, "READONLY replica"], status: "uncertain" },
];

for (const { errors, status } of CASES) {
  test(`a publish is ${status} after ${errors.join(", then ")}`, () =>
    new QueueFixture().run(async (fixture) => {
      const deadline = new AbortController();
      const remainingErrors = [...errors];
      let reportConnection: (up: boolean) => void = () => {};
      const client: RedisClient = {
        onConnection(listener) {
          reportConnection = listener;
          return () => {};
        },
        call(args) {
          if (args[0] === "ECHO") return Promise.resolve(args[1]!);
          if (args[0] === "INFO") return Promise.resolve("");
          const text = remainingErrors.shift()!;
          if (text.startsWith(RESENT)) {
            reportConnection(false);
            reportConnection(true);
          }
          // After the last error, the deadline expires during the pause before the next try.
          if (remainingErrors.length === 0) timer = setTimeout(() => deadline.abort());
          return Promise.reject(new Error(text.replace(RESENT, "")));
        },
      };
      let timer: ReturnType<typeof setTimeout> | undefined;
      fixture.onClose(() => clearTimeout(timer));
      const transport = await fixture.opened(redis({ client }));
      const [outcome] = await transport.publish("q", [{ body: bytes("{}") }], {
        signal: deadline.signal,
      });
      assert.equal(outcome!.status, status);
      assert.deepEqual(remainingErrors, []);
    }));
}
