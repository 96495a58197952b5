/**
 * The tests of `cli/bin.ts` that need a real process: signals, closed pipes, terminals and servers.
 * They use Redis, and are registered once per platform.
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

const MESSAGE_COUNT = 3_000;

/** Registers the tests for one platform. */
export function processTests(
  platform: Platform,
  broker: () => RunningBroker,
  ignore: boolean,
): void {
  const commandLine = (text: string): string[] => [...programOn(platform), ...text.split(" ")];
  const brokerEnv = () => ({ env: { BQ_URL: broker().url } });

  /** Runs `work` with a new queue of `MESSAGE_COUNT` messages. */
  async function withQueue(
    work: (queue: string, countReady: (queue: string) => Promise<number | null>) => Promise<void>,
  ): Promise<void> {
    const queue = `q-${crypto.randomUUID()}`;
    const client = new BabelQueue(redis(broker().url), { queue });
    try {
      await client.publishMany(orders(MESSAGE_COUNT).map((data) => ({ message: ORDER, data })));
      await work(queue, async (name) => (await client.size(name)).ready);
    } finally {
      await client.close();
    }
  }

  test(
    `${platform}: a pipe receives every line, and closing the pipe early is not an error`,
    () =>
      withQueue(async (queue) => {
        const whole = assertExitCode(
          await new Running(commandLine(`export ${queue}`), brokerEnv()).ended,
        );
        // Splitting also yields an empty string after the last line break.
        assert.equal(whole.stdout.split("\n").length, MESSAGE_COUNT + 1);

        const head = ["bash", "-o", "pipefail", "-c", '"$@" | head -n 1', "bash"];
        const firstLineOnly = assertExitCode(
          await new Running([...head, ...commandLine(`dlq ls ${queue} --json`)], brokerEnv()).ended,
        );
        assert.equal(firstLineOnly.stdout.split("\n").length, 2);
        assert.equal(firstLineOnly.stderr, "");
      }),
    { ignore },
  );

  test(
    `${platform}: on a terminal, dlq redrive prompts, shows progress, and exits with 130 on Ctrl-C`,
    () =>
      withQueue(async (queue, countReady) => {
        const redrive = commandLine(`dlq redrive ${queue} --to ${queue}.to --rate 20`);

        // Ctrl-C (\x03) at the prompt.
        const asking = onTerminal(redrive, brokerEnv());
        await asking.prints(/\[y\/N\]/);
        asking.child.stdin.write("\x03");
        assert.match(assertExitCode(await asking.ended, 130).stdout, /Nothing was changed/);

        // Ctrl-C during the redrive, which would take 150 s at 20 messages per second.
        const running = onTerminal(redrive, brokerEnv());
        await running.prints(/Redrive 3,000 messages\? \[y\/N\]/);
        running.child.stdin.write("y\n");
        await running.prints(/░ [1-9]\d*\/3,000 +\d+\/s +\w+ left/);
        running.child.stdin.write("\x03");
        const [, done] = /Redrove ([\d,]+) of 3,000/.exec(
          assertExitCode(await running.ended, 130).stdout,
        )!;
        const moved = Number(done!.replace(",", ""));
        assert.equal(await countReady(`${queue}.to`), moved);
        assert.equal(await countReady(queue), MESSAGE_COUNT - moved);
      }),
    { ignore: ignore || !hasTerminals() },
  );

  test(
    `${platform}: serve takes its broker from bq.config.ts, and exits with 0 on SIGINT`,
    () =>
      withQueue(async (queue) => {
        const config = `const url: string = "${broker().url}";\nexport default { url };`;
        const running = new Running(commandLine(`serve ${queue} --port 0`), {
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

/** Fetches a page's HTML. Like a browser, it follows a redirect with the cookies that it sets. */
export async function pageAt(address: string): Promise<string> {
  const first = await eventually(() => fetch(address.trim(), { redirect: "manual" }));
  const text = await first.text();
  const location = first.headers.get("location");
  if (location === null) return text;
  const cookie = first.headers.getSetCookie().map((header) => header.split(";")[0]).join("; ");
  return await (await fetch(new URL(location, address.trim()), { headers: { cookie } })).text();
}
