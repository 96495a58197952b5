/**
 * Starts programs as new processes on Node, Deno and Bun, times them in alternating rounds, and
 * prints the medians. The benchmarks in this directory share it.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { type Platform, platformPath } from "../../tests/fixtures/child.ts";
import { median } from "../support/load.ts";
import { roundsAndJobs } from "../support/rounds.ts";

export const PLATFORMS: readonly Platform[] = ["node", "deno", "bun"];

const [ROUNDS] = roundsAndJobs(9, 1);

/** A worker is stopped this long after its first handler, when it is waiting for more messages. */
const IDLE_MS = 200;

/** Runs its arguments, and then prints their user and system CPU seconds to stderr. */
const TIME_SCRIPT = `LC_ALL=C; TIMEFORMAT="%3U %3S"; time "$@"`;

/** Matches what the programs print on success, but not the startup log of `runWorker`. */
const RESULT_PATTERN = /^confirmed$|^handled$|\bREADY\b|\bwaiting:/m;

export interface Command {
  readonly platform: Platform;
  readonly folder: string;
  /** The program and its arguments. */
  readonly args: readonly string[];
}

export interface Timing {
  readonly elapsedMs: number;
  /** The CPU time of all the process's threads. It is not measured for a shutdown. */
  readonly cpuMs?: number;
}

function commandLine({ platform, args }: Command): string[] {
  const executable = platformPath(platform);
  if (executable === null) throw new Error(`Cannot start ${platform}: run 'npm ci'`);
  return [executable, ...platform === "deno" ? ["run", "-A"] : [], ...args];
}

/** Resolves to true when a program has printed its result, or to false if it exits without one. */
function resultPrinted(stdout: Readable): Promise<boolean> {
  return new Promise((resolve) => {
    stdout.on("data", (chunk) => RESULT_PATTERN.test(`${chunk}`) && resolve(true));
    stdout.on("close", () => resolve(false));
  });
}

/** Runs a program to its end. Returns the time until its result, and its total CPU time. */
export async function timeStart(command: Command): Promise<Timing> {
  const startMs = performance.now();
  const child = spawn("bash", ["-c", TIME_SCRIPT, "bash", ...commandLine(command)], {
    cwd: command.folder,
    stdio: ["ignore", "pipe", "pipe"],
  });
  const [closed, pendingErrors] = [once(child, "close"), text(child.stderr)];
  const hasResult = await resultPrinted(child.stdout);
  const elapsedMs = performance.now() - startMs;
  const [[exitCode], errors] = await Promise.all([closed, pendingErrors]);
  if (!hasResult || exitCode !== 0) {
    throw new Error(`Cannot measure ${command.args[0]}: it failed or printed no result\n${errors}`);
  }
  const [userSeconds, systemSeconds] = errors.trim().split(/\s/).slice(-2).map(Number);
  return { elapsedMs, cpuMs: 1_000 * (userSeconds! + systemSeconds!) };
}

/** Starts a worker, lets it handle one message, and returns the time from SIGTERM to its exit. */
export async function timeShutdown(command: Command): Promise<Timing> {
  const [executable, ...args] = commandLine(command);
  const child = spawn(executable!, args, {
    cwd: command.folder,
    stdio: ["ignore", "pipe", "pipe"],
  });
  const [closed, pendingErrors] = [once(child, "close"), text(child.stderr)];
  await resultPrinted(child.stdout);
  await new Promise((resolve) => setTimeout(resolve, IDLE_MS));
  const startMs = performance.now();
  const wasRunning = child.kill("SIGTERM");
  const [exitCode] = await closed;
  const elapsedMs = performance.now() - startMs;
  if (!wasRunning || exitCode !== 0) {
    throw new Error(`Cannot measure ${command.args[0]}: it failed\n${await pendingErrors}`);
  }
  return { elapsedMs };
}

/**
 * Runs the contenders in alternation. For each, prints its median times, and in parentheses the
 * median ratio to the last contender's time in the same round. An extra first round warms the
 * caches, and is not counted.
 */
export async function compare(
  title: string,
  contenders: Readonly<Record<string, () => Promise<Timing>>>,
): Promise<void> {
  const results = Object.entries(contenders)
    .map(([name, measure]) => ({ name, measure, timings: [] as Timing[] }));
  for (let round = 0; round <= ROUNDS; round++) {
    for (const { measure, timings } of round % 2 === 0 ? results : results.toReversed()) {
      const timing = await measure();
      if (round > 0) timings.push(timing);
    }
  }
  const baseline = results.at(-1)!.timings;
  console.log(title);
  for (const { name, timings } of results) {
    const summarize = (field: keyof Timing): string => {
      const times = timings.map((timing) => timing[field]!);
      const ratios = times.map((ms, round) => ms / baseline[round]![field]!);
      return `${median(times).toFixed(0).padStart(5)} ms (${median(ratios).toFixed(2)})`;
    };
    const cpu = timings[0]?.cpuMs === undefined ? "" : `, CPU ${summarize("cpuMs")}`;
    console.log(`  ${name.padEnd(28)} elapsed ${summarize("elapsedMs")}${cpu}`);
  }
}
