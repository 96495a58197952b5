/**
 * Starts a program of `programs/` on each platform.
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

const ALL: readonly Platform[] = ["deno", "bun", "node22", "node24"];

/** The platforms, in the order they are tested: Deno's runner tests all, another one its own. */
export const PLATFORMS: readonly Platform[] = process.versions["deno"] !== undefined
  ? ALL
  : ALL.filter((platform) => platformPath(platform) === process.execPath);

const START: Readonly<Record<Platform, readonly string[]>> = {
  deno: ["run", "--no-prompt", "--allow-read", "--v8-flags=--expose-gc"],
  bun: ["run"],
  node22: ["--disable-warning=ExperimentalWarning", "--expose-gc"],
  node24: ["--expose-gc"],
};

/** The options of a program. */
export interface StartOptions {
  /** Its arguments. */
  readonly args?: readonly string[];
  /** It is killed after this time, in milliseconds. */
  readonly timeoutMs?: number;
}

/** Runs a program to its end. It has a minute, or the time given, and then did not exit by itself. */
export function runProgram(
  platform: Platform,
  program: string,
  { args = [], timeoutMs = 60_000 }: StartOptions = {},
): Promise<ChildResult> {
  const path = `tests/platforms/programs/${program}`;
  return child(platform, [...START[platform], path, ...args], { timeoutMs });
}

/** Checks whether tests on a platform have to be skipped because it is not installed. */
export function isPlatformMissing(platform: Platform): boolean {
  return requireOrSkip(platform, platformPath(platform) !== null, "run 'npm ci'");
}
