/**
 * Runs a program from `programs/` as a child process on Deno, Bun or Node.
 *
 * @module
 */

import process from "node:process";
import {
  child,
  type ChildResult,
  type Platform,
  platformPath,
  requireOrSkip,
} from "../fixtures/harness.ts";

const ALL_PLATFORMS: readonly Platform[] = ["deno", "bun", "node"];

/**
 * The platforms to test, in order. A run on Deno tests all of them, and a run on any other platform
 * tests only that platform.
 */
export const PLATFORMS: readonly Platform[] = process.versions["deno"] !== undefined
  ? ALL_PLATFORMS
  : ALL_PLATFORMS.filter((platform) => platformPath(platform) === process.execPath);

const RUNTIME_ARGS: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "--no-prompt", "--allow-read", "--v8-flags=--expose-gc"],
  bun: ["run"],
  node: ["--expose-gc"],
};

/** Options for {@linkcode runProgram}. */
export interface StartOptions {
  /** The program's command-line arguments. */
  readonly args?: readonly string[];
  /** The program is killed after this time. The default is one minute. */
  readonly timeoutMs?: number;
}

/** Runs a program until it exits, or kills it at the timeout and reports `timedOut`. */
export function runProgram(
  platform: Platform,
  program: string,
  { args = [], timeoutMs = 60_000 }: StartOptions = {},
): Promise<ChildResult> {
  const path = `tests/platforms/programs/${program}`;
  return child(platform, [...RUNTIME_ARGS[platform], path, ...args], { timeoutMs });
}

/** Checks whether tests on a platform have to be skipped because it is not installed. */
export function isPlatformMissing(platform: Platform): boolean {
  return requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
}
