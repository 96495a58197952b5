/**
 * What only a real process shows: signals, closed pipes, terminals and servers.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import type { RunningBroker } from "../fixtures/brokers/mod.ts";
import { eventually, type Platform, test } from "../fixtures/harness.ts";
import {
  assertExitCode,
  folderWith,
  hasTerminals,
  onTerminal,
  programOn,
  Running,
} from "./command.ts";
import { ORDER, orders } from "./shop.ts";

const COUNT = 3_000;

/** Registers the tests for one platform. */
export function processTests(
  platform: Platform,
  broker: () => RunningBroker,
  ignore: boolean,
): void {
  const line = (text: string): string[] => [...programOn(platform), ...text.split(" ")];
  const given = () => ({ env: { BQ_URL: broker().url } });

  /** Runs work with a queue of many messages, and a function that counts a queue. */
  async function withQueue(
    work: (queue: string, ready: (queue: string) => Promise<number | null>) => Promise<void>,
  ): Promise<void> {
    const queue = `q-${crypto.randomUUID()}`;
    const client = new BabelQueue(redis(broker().url), { queue });
    try {
      await client.publishMany(orders(COUNT).map((data) => ({ message: ORDER, data })));
      await work(queue, async (name) => (await client.size(name)).ready);
    } finally {
      await client.close();
    }
  }

  test(
    `${platform}: a pipe gets every line, and one that closes is no error`,
    () =>
      withQueue(async (queue) => {
        const whole = assertExitCode(await new Running(line(`export ${queue}`), given()).ended);
        assert.equal(whole.stdout.split("\n").length, COUNT + 1);
        const head = ["bash", "-o", "pipefail", "-c", '"$@" | head -n 1', "bash"];
        const cut = assertExitCode(
          await new Running([...head, ...line(`dlq ls ${queue} --json`)], given()).ended,
        );
        assert.deepEqual([cut.stdout.split("\n").length, cut.stderr], [2, ""]);
      }),
    { ignore },
  );

  test(
    `${platform}: on a terminal it asks, draws progress, and stops cleanly at Ctrl-C`,
    () =>
      withQueue(async (queue, ready) => {
        const redrive = line(`dlq redrive ${queue} --to ${queue}.to --rate 20`);
        const asking = onTerminal(redrive, given());
        await asking.prints(/\[y\/N\]/);
        asking.child.stdin.write("\x03");
        assert.match(assertExitCode(await asking.ended, 130).stdout, /Nothing was changed/);

        const running = onTerminal(redrive, given());
        await running.prints(/Redrive 3,000 messages\? \[y\/N\]/);
        running.child.stdin.write("y\n");
        await running.prints(/░ [1-9]\d*\/3,000 +\d+\/s +\w+ left/);
        running.child.stdin.write("\x03");
        const [, done] = /Redrove ([\d,]+) of 3,000/.exec(
          assertExitCode(await running.ended, 130).stdout,
        )!;
        const moved = Number(done!.replace(",", ""));
        assert.deepEqual([await ready(`${queue}.to`), await ready(queue)], [moved, COUNT - moved]);
      }),
    { ignore: ignore || !hasTerminals() },
  );

  test(
    `${platform}: serve takes its broker from bq.config.ts, and ends at SIGINT`,
    () =>
      withQueue(async (queue) => {
        const config = `const url: string = "${broker().url}";\nexport default { url };`;
        const running = new Running(line(`serve ${queue} --port 0`), {
          cwd: folderWith({ "bq.config.ts": config }),
        });
        try {
          assert.match(await pageAt(await running.prints(/^http.*\n/)), new RegExp(queue));
        } finally {
          running.interrupt();
        }
        assertExitCode(await running.ended);
      }),
    { ignore },
  );
}

/** Opens an address as a browser does: with the cookie that a redirect sets. */
export async function pageAt(address: string): Promise<string> {
  const first = await eventually(() => fetch(address.trim(), { redirect: "manual" }));
  const [text, next] = [await first.text(), first.headers.get("location")];
  if (next === null) return text;
  const cookie = first.headers.getSetCookie().map((one) => one.split(";")[0]).join("; ");
  return await (await fetch(new URL(next, address.trim()), { headers: { cookie } })).text();
}
