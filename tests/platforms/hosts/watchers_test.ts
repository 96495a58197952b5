/**
 * Runs a user's worker under `bun --watch`, `node --watch` and `deno run --watch`, and edits its
 * file. The worker passes the client of `program/signups.ts` to `runWorker`.
 *
 * `tests/features/process/bun_watch_test.ts` has the rarer cases of Bun, whose watcher shares the
 * worker's process.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import { root } from "../../../tools/shell.ts";
import { freePort } from "../../fixtures/brokers/port.ts";
import {
  absentPlatforms,
  eventually,
  type Platform,
  platformPath,
  test,
} from "../../fixtures/harness.ts";

const WATCHERS: readonly { platform: Platform; args: readonly string[] }[] = [
  { platform: "bun", args: ["--watch"] },
  { platform: "node", args: ["--watch"] },
  {
    platform: "deno",
    args: ["run", "--watch", "--no-prompt", "--allow-env", "--allow-net=127.0.0.1"],
  },
];

/** A mistake in the worker's file, and the text that reports it. */
interface Mistake {
  readonly what: string;
  readonly options?: string;
  readonly afterWork?: string;
  readonly error: RegExp;
}

// A syntax error is left out, because it never reaches the library.
const MISTAKES: readonly Mistake[] = [
  { what: "a refused option", options: "concurrency: 0", error: /'concurrency'/ },
  { what: "an uncaught error", afterWork: 'throw new Error("a slip");', error: /Error: a slip/ },
  {
    what: "an unhandled rejection",
    afterWork: 'Promise.reject(new Error("a slip"));',
    error: /Error: a slip/,
  },
];

/** A watcher on a file of its own, in its own process group, as in a terminal. */
class Watcher {
  readonly #folder = `${root}.out/watch-${crypto.randomUUID()}`;
  readonly #probePort: number;
  readonly #pid: number;
  readonly #closed: Promise<unknown>;
  #version = 0;
  /** What the watcher and the worker have printed since the last `save`. */
  output = "";
  hasEnded = false;

  constructor(platform: Platform, args: readonly string[], probePort: number) {
    this.#probePort = probePort;
    mkdirSync(this.#folder, { recursive: true });
    this.save();
    const { PATH, HOME } = process.env;
    const subprocess = spawn(platformPath(platform)!, [...args, "worker.mjs"], {
      cwd: this.#folder,
      env: { PATH, HOME, NO_COLOR: "1", DO_NOT_TRACK: "1", DENO_NO_UPDATE_CHECK: "1" },
      stdio: ["ignore", "pipe", "pipe"],
      detached: true,
    });
    this.#pid = subprocess.pid!;
    for (const stream of [subprocess.stdout, subprocess.stderr]) {
      stream.setEncoding("utf8").on("data", (text: string) => this.output += text);
    }
    this.#closed = new Promise((resolve) => subprocess.on("close", resolve))
      .then(() => this.hasEnded = true);
  }

  /** Writes the next version of the worker. All versions use the same port for their probes. */
  save({ options = "", afterWork = "" }: Partial<Mistake> = {}): void {
    this.output = "";
    this.#version++;
    const source = `
      import { runWorker } from "@bq/core/process";
      import { Signups } from "../../tests/platforms/hosts/program/signups.ts";
      const signups = new Signups(50);
      await signups.publish();
      const poll = setInterval(() => {
        if (signups.summary() !== "100 welcomed, 1 retried, 1 reminded") return;
        clearInterval(poll);
        console.log("version ${this.#version} has done its work");
        ${afterWork}
      }, 10);
      try {
        const probes = { host: "127.0.0.1", port: ${this.#probePort} };
        await runWorker(signups.bq, { probes, ${options} });
      } finally {
        clearInterval(poll);
      }`;
    writeFileSync(`${this.#folder}/worker.mjs`, source);
  }

  /** Asserts that the watcher prints `pattern`, and does not end before that. */
  async assertPrints(pattern: RegExp): Promise<void> {
    await eventually(() => this.hasEnded || assert.match(this.output, pattern));
    assert.ok(!this.hasEnded, `the watcher has ended:\n${this.output}`);
  }

  /** Asserts that the latest version of the worker handles all its messages. */
  assertWorks(): Promise<void> {
    return this.assertPrints(new RegExp(`version ${this.#version} has done its work`));
  }

  async assertEndsAtCtrlC(): Promise<void> {
    process.kill(-this.#pid, "SIGINT");
    await eventually(() => assert.ok(this.hasEnded, `Ctrl-C had no effect:\n${this.output}`));
  }

  async remove(): Promise<void> {
    if (!this.hasEnded) process.kill(-this.#pid, "SIGKILL");
    await this.#closed;
    rmSync(this.#folder, { recursive: true });
  }
}

for (const { platform, args } of WATCHERS) {
  const ignore = absentPlatforms(platform);

  const testWatcher = (title: string, run: (watcher: Watcher) => Promise<void>): void =>
    test(`under ${platform}'s --watch, ${title}`, async () => {
      const watcher = new Watcher(platform, args, await freePort());
      try {
        await watcher.assertWorks();
        await run(watcher);
      } finally {
        await watcher.remove();
      }
    }, { ignore });

  testWatcher("runWorker() reloads after an edit, and ends at Ctrl-C", async (watcher) => {
    watcher.save();
    await watcher.assertWorks();

    await watcher.assertEndsAtCtrlC();
  });

  for (const mistake of MISTAKES) {
    testWatcher(`${mistake.what} is printed, and the corrected file runs`, async (watcher) => {
      watcher.save(mistake);
      await watcher.assertPrints(mistake.error);

      watcher.save();
      await watcher.assertWorks();

      await watcher.assertEndsAtCtrlC();
    });
  }
}
