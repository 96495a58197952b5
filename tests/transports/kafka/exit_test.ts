/**
 * A broker that is frozen keeps no process beyond the time that it has for its end.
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

const RUN: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "-A"],
  bun: ["run"],
  node22: ["--experimental-strip-types"],
  node24: [],
};
/** The time that the program has for its end, twice and more for a busy machine. */
const LIMIT_MS = { working: 9_000, connecting: 6_000 } as const;
/** The length of the freeze before the stop. The requests that are sent meanwhile hang. */
const FROZEN_MS = 500;

interface Ending {
  readonly platform: Platform;
  readonly client: string;
  readonly queue: string;
  readonly when: keyof typeof LIMIT_MS;
}

/** Time that the program lives after its stop, in milliseconds. */
async function lifeAfterStop({ platform, client, queue, when }: Ending): Promise<number> {
  if (when === "connecting") await broker().pause();
  const args = [...RUN[platform], program, client, `${broker().port}`, queue, when];
  const child = spawn(platformPath(platform)!, args, {
    cwd: root,
    env: { ...process.env, NO_COLOR: "1" },
    stdio: ["pipe", "pipe", "ignore"],
  });
  const ended = new Promise<void>((resolve) => child.on("close", () => resolve()));
  const ready = new Promise<void>((resolve) => child.stdout.once("data", () => resolve()));
  const killed = setTimeout(() => child.kill("SIGKILL"), 100_000);
  try {
    await Promise.race([ready, ended]);
    if (when === "working") await broker().pause();
    await systemClock.sleep(FROZEN_MS);
    const stoppedMs = Date.now();
    child.stdin.end("stop\n");
    await ended;
    return Date.now() - stoppedMs;
  } finally {
    clearTimeout(killed);
    await broker().resume();
  }
}

/** The queue of all of them; a broker that was frozen makes no topic for a while. */
let queue: Promise<string> | undefined;
function made(): Promise<string> {
  return queue ??= (async () => {
    const name = uniqueName();
    await createTopics(broker().url, [name], { partitions: 1 });
    return name;
  })();
}

for (const platform of ["deno", "bun", "node22", "node24"] as const) {
  const absent = ignore || platformPath(platform) === null;
  test(
    `${platform}: run({ signal }) and close() end in their time while the broker is frozen, and the process with them`,
    async () => {
      const queue = await made();
      for (const name of ["own", "given", "platformatic"]) {
        for (const when of ["working", "connecting"] as const) {
          const tookMs = await lifeAfterStop({ platform, client: name, queue, when });
          assert.ok(tookMs < LIMIT_MS[when], `${name}, ${when}: ${tookMs} ms`);
        }
      }
    },
    { ignore: absent, timeoutMs: 300_000 },
  );
}
