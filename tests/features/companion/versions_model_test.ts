/**
 * A seeded model check of cancelable messages (`features/companion/timers/versions.ts`).
 *
 * Two publishers publish, correct and cancel many ids. Each such call starts an _edition_ of its id.
 * Two workers run the messages: slowly or quickly, failing or not, and publishing a next run or
 * not. Store calls take a random time, and each client's connection stalls regularly. The clocks
 * agree. Two rules must hold:
 *
 * 1. Nothing is lost. If an id's last call was a publish, that edition runs, its failures are
 *    retried, and its next runs follow.
 * 2. Nothing outdated starts. Once a publish has returned, or a cancel has returned true, no timer
 *    of an earlier edition that is claimed afterwards runs.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { type ClaimedTimers, defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import { URN } from "./fixture.ts";

const SEEDS = [1, 2, 3];
const ID_COUNT = 150;
const STALL_MS = 2_500;
/** Longer than any delay, run and stall together. */
const QUIET_MS = 25_000;

type Run = {
  readonly edition: number;
  /** The number of earlier runs in this edition's series. */
  readonly step: number;
  /** Unique to each publish, and shared by its retries. */
  readonly serial: number;
};

/** One seed's clients, and what they have observed. Editions are keyed by `<id>/<edition>`. */
class Model {
  runCount = 0;
  /** The editions that broke rule 2. */
  readonly outdated: Set<string> = new Set();
  /** For each id's last edition, the runs and retries that have yet to start. */
  readonly owed: Map<string, Set<string>> = new Map();
  readonly #clock = fakeClock();
  readonly #broker = new MemoryStore();
  readonly #store = new MemoryCompanionStore();
  readonly #claimedAtMsBySerial = new Map<number, number>();
  /** When the call that replaced or cancelled each edition returned. */
  readonly #endedAtMs = new Map<string, number>();
  #randomState: number;
  #lastSerial = 0;

  constructor(seed: number) {
    this.#randomState = seed;
  }

  async play(): Promise<void> {
    const workers = [7_000, 9_500].map((periodMs) => this.#createWorker(periodMs));
    const publishers = [8_000, 11_000].map((periodMs) => this.#createClient(periodMs));
    for (const worker of workers) void worker.run();
    const edits = Array.from({ length: ID_COUNT }, (_, n) => this.#edit(`poll-${n}`, publishers));
    for (let countBefore = -1; countBefore < this.runCount;) {
      countBefore = this.runCount;
      await this.#clock.advance(QUIET_MS);
    }
    await Promise.all(edits);
    const closings = [...workers, ...publishers].map((bq) => bq.close());
    await Promise.all([...closings, this.#clock.advance(QUIET_MS)]);
  }

  #pick<T>(...choices: T[]): T {
    this.#randomState = (Math.imul(this.#randomState, 1664525) + 1013904223) >>> 0;
    return choices[Math.floor(this.#randomState / 2 ** 32 * choices.length)]!;
  }

  /** Creates a client whose connection to the store stalls at the start of each period. */
  #createClient(periodMs: number): BabelQueue {
    const clock = this.#clock;
    const travel = (): Promise<void> =>
      clock.sleep(Math.max(this.#pick(0, 0, 50), STALL_MS - clock.now() % periodMs));
    const distantStore = new Proxy(this.#store, {
      get: (store, name: keyof MemoryCompanionStore): unknown => {
        const member = store[name];
        if (typeof member !== "function") return member;
        return async (...args: unknown[]) => {
          await travel();
          const answer: unknown = await Reflect.apply(member, store, args);
          if (name === "claim") this.#recordClaim(answer as ClaimedTimers);
          await travel();
          return answer;
        };
      },
    });
    return new BabelQueue(memory({ store: this.#broker }), {
      companion: defineCompanion(distantStore),
      clock,
      concurrency: 4 * ID_COUNT,
      retry: { baseMs: 3_000, jitter: "none" },
      onEvent() {},
    });
  }

  #recordClaim({ timers }: ClaimedTimers): void {
    for (const { data } of timers) {
      const serial = Number(/"serial":(\d+)/.exec(new TextDecoder().decode(data))![1]);
      this.#claimedAtMsBySerial.set(serial, this.#clock.now());
    }
  }

  #createWorker(periodMs: number): BabelQueue {
    return this.#createClient(periodMs).handle<Run>(URN, async ({ edition, step, serial }, ctx) => {
      const key = `${ctx.messageId}/${edition}`;
      const debts = this.owed.get(key);
      this.runCount++;
      debts?.delete(ctx.attempt === 1 ? "run" : `retry ${serial}`);
      const endedAtMs = this.#endedAtMs.get(key) ?? Infinity;
      if (this.#claimedAtMsBySerial.get(serial)! > endedAtMs) this.outdated.add(key);

      const publishesNext = step < 3 ? this.#pick("first", "last", "last", "never") : "never";
      const publishNext = (): Promise<string> => {
        debts?.add("run");
        return this.#publish(ctx, ctx.messageId, edition, step + 1);
      };
      if (publishesNext === "first") await publishNext();
      await this.#clock.sleep(this.#pick(0, 0, 300, 2_000, 7_000));
      if (publishesNext === "last") await publishNext();
      if (ctx.attempt < 3 && this.#pick(true, false, false)) {
        debts?.add(`retry ${serial}`);
        throw new Error("busy");
      }
    });
  }

  #publish(
    via: Pick<BabelQueue, "publish">,
    messageId: string,
    edition: number,
    step: number,
  ): Promise<string> {
    const run: Run = { edition, step, serial: ++this.#lastSerial };
    const delayMs = this.#pick(0, 500, 2_000, 6_000);
    return via.publish(URN, run, { messageId, cancelable: true, delayMs });
  }

  /** Publishes an id, and then corrects or cancels it a few times. */
  async #edit(id: string, publishers: readonly BabelQueue[]): Promise<void> {
    const editionCount = this.#pick(2, 3, 4);
    for (let edition = 0; edition < editionCount; edition++) {
      await this.#clock.sleep(this.#pick(50, 300, 1_000, 2_500, 4_000, 7_000));
      const bq = this.#pick(...publishers);
      const isCancel = edition > 0 && this.#pick(true, false, false, false);
      this.owed.delete(`${id}/${edition - 1}`);
      this.owed.set(`${id}/${edition}`, new Set(isCancel ? [] : ["run"]));
      if (!await (isCancel ? bq.cancel(id) : this.#publish(bq, id, edition, 0))) continue;
      for (let earlier = 0; earlier < edition; earlier++) {
        const key = `${id}/${earlier}`;
        if (!this.#endedAtMs.has(key)) this.#endedAtMs.set(key, this.#clock.now());
      }
    }
  }
}

for (const seed of SEEDS) {
  test(`under random delays and stalls, the last version loses no work and no outdated one starts (seed ${seed})`, async () => {
    const model = new Model(seed);
    await model.play();

    const lost = [...model.owed].filter(([, debts]) => debts.size > 0).map(([key]) => key);
    assert.deepEqual({ lost, outdated: [...model.outdated] }, { lost: [], outdated: [] });
    assert.ok(model.runCount > ID_COUNT, `only ${model.runCount} messages ran`);
  });
}
