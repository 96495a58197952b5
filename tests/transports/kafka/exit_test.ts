/**
 * Tests that a frozen Kafka broker cannot keep a process alive after `close()`
 * (`transports/kafka/clients/`). A _frozen_ broker keeps its sockets open, but answers nothing.
 *
 * The process runs `programs/exit.ts`, which shuts down when it reads a line from stdin.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import { createTopics } from "@bq/kafka";
import { systemClock } from "@bq/core/codec";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { type Platform, platformPath, test } from "../../fixtures/harness.ts";
import { uniqueName } from "./fixture.ts";
import process from "node:process";

const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () => startKafka({ own: true }));
const program = fileURLToPath(new URL("programs/exit.ts", import.meta.url));
const root = fileURLToPath(new URL("../../..", import.meta.url));

const RUN_ARGS: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "-A"],
  bun: ["run"],
  node: [],
};
/** The program's `shutdownTimeoutMs` is 3 s. These limits add a margin for a busy machine. */
const EXIT_LIMIT_MS = { working: 9_000, connecting: 6_000 } as const;
/** How long the broker is frozen before the shutdown. Requests sent in that time hang. */
const FROZEN_MS = 500;

interface ExitCase {
  readonly platform: Platform;
  /** `own` is the transport's kafkajs client, and `given` is a kafkajs client from the user. */
  readonly client: string;
  readonly queue: string;
  /** What the program is doing while the broker is frozen. */
  readonly when: keyof typeof EXIT_LIMIT_MS;
}

/** Shuts the program down while the broker is frozen, and returns how long it takes to exit. */
async function measureExitMs({ platform, client, queue, when }: ExitCase): Promise<number> {
  if (when === "connecting") await broker().pause();
  const args = [...RUN_ARGS[platform], program, client, `${broker().port}`, queue, when];
  const child = spawn(platformPath(platform)!, args, {
    cwd: root,
    env: { ...process.env, NO_COLOR: "1" },
    stdio: ["pipe", "pipe", "ignore"],
  });
  const exited = new Promise<void>((resolve) => child.on("close", () => resolve()));
  const ready = new Promise<void>((resolve) => child.stdout.once("data", () => resolve()));
  const killTimer = setTimeout(() => child.kill("SIGKILL"), 100_000);
  try {
    await Promise.race([ready, exited]);
    if (when === "working") await broker().pause();
    await systemClock.sleep(FROZEN_MS);
    const stoppedAtMs = Date.now();
    child.stdin.end("stop\n");
    await exited;
    return Date.now() - stoppedAtMs;
  } finally {
    clearTimeout(killTimer);
    await broker().resume();
  }
}

let sharedQueue: Promise<string> | undefined;

/** All tests share one queue, because a broker creates no topics for a while after a freeze. */
function ensureQueue(): Promise<string> {
  return sharedQueue ??= (async () => {
    const name = uniqueName();
    await createTopics(broker().url, [name], { partitions: 1 });
    return name;
  })();
}

for (const platform of ["deno", "bun", "node"] as const) {
  const absent = ignore || platformPath(platform) === null;
  test(
    `${platform}: a process exits in time after it aborts run() and calls close() while the broker is frozen`,
    async () => {
      const queue = await ensureQueue();
      for (const client of ["own", "given", "platformatic"]) {
        for (const when of ["working", "connecting"] as const) {
          const tookMs = await measureExitMs({ platform, client, queue, when });
          assert.ok(
            tookMs < EXIT_LIMIT_MS[when],
            `with the ${client} client, a ${when} process took ${tookMs} ms to exit`,
          );
        }
      }
    },
    { ignore: absent, timeoutMs: 300_000 },
  );
}
