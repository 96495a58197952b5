/**
 * A publish that may have been stored is never reported as failed, also when a given client repeats it by itself.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { redis, type RedisClient } from "@bq/redis";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";

const GAVE_UP = "Too many Cluster redirections. Last error: ";
/** A try that the client loses and repeats after its reconnect, and whose repetition is refused. */
const RESENT = "resent: ";

const HISTORIES: readonly (readonly [errors: readonly string[], status: string])[] = [
  [["CLUSTERDOWN The cluster is down"], "failed"],
  [["READONLY replica", "OOM no memory"], "failed"],
  [[`${GAVE_UP}Error: Connection is closed.`], "uncertain"],
  [[`${GAVE_UP}ReplyError: CLUSTERDOWN The cluster is down`], "uncertain"],
  [[`${GAVE_UP}Error: Connection is closed.`, "CLUSTERDOWN The cluster is down"], "uncertain"],
  [[`${GAVE_UP}Error: Connection is closed.`, "OOM no memory"], "uncertain"],
  [[`${RESENT}OOM no memory`], "uncertain"],
  [[`${RESENT}READONLY replica`, "READONLY replica"], "uncertain"],
];

for (const [errors, status] of HISTORIES) {
  test(`a publish is ${status} after ${errors.join(", then ")}`, () =>
    new QueueFixture().run(async (fixture) => {
      const deadline = new AbortController();
      const left = [...errors];
      let notify: (up: boolean) => void = () => {};
      const client: RedisClient = {
        onConnection: (listener) => (notify = listener, () => {}),
        call(args) {
          if (args[0] === "ECHO") return Promise.resolve(args[1]!);
          const text = left.shift()!;
          if (text.startsWith(RESENT)) [false, true].forEach((up) => notify(up));
          // The deadline passes in the pause before the next try.
          if (left.length === 0) timer = setTimeout(() => deadline.abort());
          return Promise.reject(new Error(text.replace(RESENT, "")));
        },
      };
      let timer: ReturnType<typeof setTimeout> | undefined;
      fixture.onClose(() => clearTimeout(timer));
      const transport = await fixture.opened(redis({ client }));
      const [outcome] = await transport.publish("q", [{ body: bytes("{}") }], {
        signal: deadline.signal,
      });
      assert.deepEqual([outcome!.status, left], [status, []]);
    }));
}
