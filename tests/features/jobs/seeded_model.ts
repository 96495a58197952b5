/**
 * What the seeded model checks of jobs share: a fake clock, random choices that follow from a seed,
 * and the loop over the seeds.
 *
 * @module
 */

import assert from "node:assert/strict";
import { type FakeClock, fakeClock } from "@bq/core/testing";
import { environment } from "../../fixtures/harness.ts";

const ONLY_SEED = environment("BQ_SIM_SEED");
const SEED_COUNT = Number(environment("BQ_SIM_SEEDS") ?? 30);
/** Any change to the library changes the histories, so more seeds run while a fault is missing. */
const MAX_EXTRA_SEEDS = 300;

/** A margin for leases, backoffs and deferrals. A parent that hangs waits for seven days. */
const SETTLE_WITHIN_MS = 30 * 60_000;
const STEP_MS = 10_000;

export const forever = (): Promise<never> => new Promise(() => {});

export const combine = (starts: string[], ends: string[]): string[] =>
  starts.flatMap((start) => ends.map((end) => `${start} ${end}`));

export class SeededWorld {
  readonly clock: FakeClock = fakeClock();
  /** The kinds of fault and of outcome that have occurred. */
  readonly occurred: Set<string> = new Set();
  readonly log: string[] = [];
  hasFaults = true;
  readonly #background: Set<Promise<unknown>> = new Set();
  #randomState: number;

  constructor(seed: number) {
    this.#randomState = Math.imul(seed, 0x9e3779b1);
  }

  /** Returns a number from 0 up to 1, by the algorithm Mulberry32. */
  random(): number {
    let bits = this.#randomState = this.#randomState + 0x6d2b79f5 | 0;
    bits = Math.imul(bits ^ bits >>> 15, bits | 1);
    bits ^= bits + Math.imul(bits ^ bits >>> 7, bits | 61);
    return ((bits ^ bits >>> 14) >>> 0) / 2 ** 32;
  }

  pick<T>(...choices: T[]): T {
    return choices[Math.floor(this.random() * choices.length)]!;
  }

  uuid(): ReturnType<Crypto["randomUUID"]> {
    const hex = (length: number): string =>
      Array.from({ length }, () => Math.floor(this.random() * 16).toString(16)).join("");
    return `${hex(8)}-${hex(4)}-4${hex(3)}-8${hex(3)}-${hex(12)}`;
  }

  /** Decides whether a fault occurs now. */
  injects(fault: string, probability: number): boolean {
    if (!this.hasFaults || this.random() >= probability) return false;
    this.occurred.add(fault);
    return true;
  }

  note(text: string): void {
    this.log.push(`${(this.clock.elapsed() / 1_000).toFixed(3)} ${text}`);
  }

  /** Advances the clock until a call of a client has returned. */
  async advanceUntil(work: Promise<unknown>): Promise<void> {
    const giveUpAtMs = this.clock.now() + SETTLE_WITHIN_MS;
    let hasEnded = false;
    work.catch(() => {}).then(() => hasEnded = true);
    while (!hasEnded) {
      if (this.clock.now() > giveUpAtMs) throw new Error("A call of a client never returned");
      await this.clock.advance(STEP_MS);
    }
    await work;
  }

  /** Advances the clock while there is background work or `isBusy` says so, within a limit. */
  async advanceWhile(isBusy: () => Promise<boolean>): Promise<void> {
    const giveUpAtMs = this.clock.now() + SETTLE_WITHIN_MS;
    while (this.clock.now() < giveUpAtMs && (this.#background.size > 0 || await isBusy())) {
      await this.clock.advance(STEP_MS);
    }
  }

  /** Registers background work, which `advanceWhile` waits for. */
  track<T>(work: Promise<T>): Promise<T> {
    const tracked = work.finally(() => this.#background.delete(tracked));
    this.#background.add(tracked);
    return tracked;
  }
}

/** Plays a history, and returns its violations of the rules. */
type Play<World> = (world: World) => Promise<string[]>;

async function playSeed<World extends SeededWorld>(
  world: World,
  play: Play<World>,
): Promise<[World, violations: string[]]> {
  // Ids decide the order of timers that are due together, so they must follow from the seed too.
  Object.defineProperty(crypto, "randomUUID", { value: () => world.uuid(), configurable: true });
  try {
    return [world, await play(world)];
  } finally {
    Reflect.deleteProperty(crypto, "randomUUID");
  }
}

/** Asserts that no seed violates a rule, and that each of `expected` occurs in some seed. */
export async function checkSeeds<World extends SeededWorld>(
  WorldOfSeed: new (seed: number) => World,
  play: Play<World>,
  expected: readonly string[],
): Promise<void> {
  if (ONLY_SEED !== undefined) {
    const [{ log }, violations] = await playSeed(new WorldOfSeed(Number(ONLY_SEED)), play);
    console.log(log.join("\n"));
    return assert.deepEqual(violations, []);
  }
  const missing = new Set(expected);
  for (let seed = 1; seed <= SEED_COUNT + (missing.size > 0 ? MAX_EXTRA_SEEDS : 0); seed++) {
    const [{ occurred }, violations] = await playSeed(new WorldOfSeed(seed), play);
    assert.deepEqual(violations.map((violation) => `seed ${seed}, ${violation}`), []);
    for (const kind of occurred) missing.delete(kind);
  }
  assert.deepEqual([...missing], []);
}

export const MODEL_TEST_OPTIONS: { timeoutMs: number } = {
  timeoutMs: 2_000 * (SEED_COUNT + MAX_EXTRA_SEEDS),
};
