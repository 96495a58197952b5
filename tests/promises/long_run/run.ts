/**
 * Runs the long run, and collects its _findings_: the checks that have failed.
 *
 * Each _round_ uploads a burst of documents, causes one fault meanwhile, and then samples the
 * stores. The faults take turns: a worker, Redis, the relay and PostgreSQL are killed and restarted.
 * The first worker is never killed, so that a leak shows in its heap.
 *
 * A finding is printed immediately, but does not stop the run.
 *
 * @module
 */

import { writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { systemClock } from "@bq/core/codec";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { Ledger, saveEntries } from "../ledger.ts";
import { COMPANION, type Trial } from "../trial.ts";
import { Workers } from "../workers.ts";
import { Documents, ENDINGS, persist } from "./documents.ts";
import { growthOf, heapsOf, MIN_MINUTES_TO_LEVEL_OFF } from "./growth.ts";
import { limitUseOf, type Span } from "./limits.ts";
import { BURST_SIZE, createService, SECRET, type Service, UNMARKED_FIELD } from "./service.ts";
import { type Sample, Stores } from "./stores.ts";

const PROGRAM = fileURLToPath(new URL("../programs/long_run_worker.ts", import.meta.url));
const OUTPUT_FOLDER = fileURLToPath(new URL("../../../.out/ledger", import.meta.url));

const ROUND_MS = 20_000;
const ROUNDS_PER_MINUTE = 60_000 / ROUND_MS;
const UPLOAD_INTERVAL_MS = 150;
/** A fault comes at a random time up to this long after its burst has begun. */
const MAX_FAULT_DELAY_MS = 4_000;
const DOWNTIME_MS = 1_000;
const VICTIMS = ["worker", "Redis", "relay", "PostgreSQL"] as const;
const WORKER_COUNT = 3;
const STEADY_WORKER = 0;

export class LongRun {
  readonly #findings: Set<string> = new Set();
  readonly #ledger: Ledger = new Ledger();
  readonly #samples: Sample[] = [];
  readonly #redisOutages: Span[] = [];
  readonly #kills: Record<typeof VICTIMS[number], number> = {
    worker: 0,
    Redis: 0,
    relay: 0,
    PostgreSQL: 0,
  };
  readonly #redis: RunningBroker;
  readonly #postgres: RunningBroker;
  readonly #service: Service;
  readonly #documents: Documents;
  readonly #stores: Stores;
  readonly #workers: Workers;
  readonly #relays: Workers;
  readonly #folder: string = `${OUTPUT_FOLDER}/long-run-${Date.now()}`;
  #hasFoundMessages = false;

  /** The run kills both servers, which must be empty and must not be shared. */
  constructor(redis: RunningBroker, postgres: RunningBroker) {
    this.#redis = redis;
    this.#postgres = postgres;
    const trial: Trial = {
      setUp: "redis legacy",
      feature: COMPANION,
      event: "three kills",
      handlers: 10,
    };
    const place = {
      trial,
      url: redis.url,
      directUrl: redis.url,
      storeUrl: postgres.url,
      queue: "",
    };
    const plan = { ...place, goFile: `${this.#folder}.go`, gateAt: 0, culprit: -1 };
    const relayPlan = { ...plan, isRelay: true };
    const options = { maxCrashes: Infinity, denoArgs: ["--v8-flags=--expose-gc"] };
    this.#workers = new Workers(plan, this.#ledger, PROGRAM, options);
    this.#relays = new Workers(relayPlan, this.#ledger, PROGRAM, options);
    this.#service = createService(place, { onEvent(): void {} });
    this.#documents = new Documents(this.#service, this.#ledger, (text) => this.#report(text));
    this.#stores = new Stores(redis.port, this.#service.pool, this.#documents);
  }

  /** Uploads documents for this long, waits for the last of them, and returns the findings. */
  async run(minutes: number): Promise<string[]> {
    try {
      await this.#documents.createTables();
      const starts = Array.from({ length: WORKER_COUNT }, () => this.#workers.start());
      await Promise.all([...starts, this.#relays.start()]);
      const startedAtMs = Date.now();
      for (let round = 1; round <= minutes * ROUNDS_PER_MINUTE; round++) {
        await this.#playRound(VICTIMS[(round - 1) % VICTIMS.length]!);
        if (round % ROUNDS_PER_MINUTE === 0) this.#printProgress(round / ROUNDS_PER_MINUTE);
      }
      const durationMs = Date.now() - startedAtMs;
      await this.#drain();
      await this.#auditDocuments();
      this.#auditLimits();
      this.#auditGrowth(startedAtMs, durationMs, minutes >= MIN_MINUTES_TO_LEVEL_OFF);
    } catch (error) {
      this.#report(`the run has stopped early: ${(error as Error).stack}`);
    } finally {
      this.#documents.abandon();
      await Promise.all([this.#workers.killAll(), this.#relays.killAll()]);
      this.#printEvents();
      if (this.#findings.size > 0) await this.#saveData();
      await this.#service.close();
    }
    return [...this.#findings];
  }

  async #playRound(victim: typeof VICTIMS[number]): Promise<void> {
    const endMs = Date.now() + ROUND_MS;
    await Promise.all([this.#uploadBurst(), this.#kill(victim)]);
    // This wait rejects if a process has exited by itself.
    const isOver = () => Promise.resolve(Date.now() >= endMs);
    await this.#ledger.reaches("the round is over", isOver, Infinity);
    await this.#sample();
    await this.#searchForClearText();
    await persist("Redis compacts its log", () => this.#stores.compactRedisLog());
  }

  async #uploadBurst(): Promise<void> {
    for (let count = 0; count < BURST_SIZE; count++) {
      this.#documents.upload();
      await systemClock.sleep(UPLOAD_INTERVAL_MS);
    }
  }

  async #kill(victim: typeof VICTIMS[number]): Promise<void> {
    await systemClock.sleep(Math.random() * MAX_FAULT_DELAY_MS);
    // If a process has exited by itself, this rejects with its error output.
    await this.#ledger.until(
      "every process is running",
      () => this.#workers.numbers.length === WORKER_COUNT && this.#relays.numbers.length === 1,
    );
    const fromMs = Date.now();
    this.#ledger.append({
      is: "event",
      type: `${victim} killed`,
      text: "",
      worker: -1,
      atMs: fromMs,
    });
    this.#kills[victim]++;
    if (victim === "worker") return await this.#workers.kill(this.#workers.numbers[1]!);
    if (victim === "relay") return await this.#relays.kill(this.#relays.numbers[0]!);
    const server = victim === "Redis" ? this.#redis : this.#postgres;
    await server.kill();
    await systemClock.sleep(DOWNTIME_MS);
    // PostgreSQL refuses to start until the killed server's child processes have exited.
    await persist(`${victim} has restarted`, () => server.restart());
    if (victim === "Redis") this.#redisOutages.push({ fromMs, untilMs: Date.now() });
  }

  async #sample(): Promise<Sample> {
    const sample = await persist("the stores are sampled", () => this.#stores.sample());
    this.#samples.push(sample);
    return sample;
  }

  async #searchForClearText(): Promise<void> {
    const search = (phrase: string) =>
      persist("the logs are searched", () => this.#stores.logsWith(phrase));
    for (const file of Object.values(await search(SECRET)).flat()) {
      this.#report(`a secret is stored in clear text in ${file}`);
    }
    this.#hasFoundMessages ||= Object.values(await search(UNMARKED_FIELD))
      .every((files) => files.length > 0);
  }

  /** Waits until every document has an outcome and no message is left, and stops the processes. */
  async #drain(): Promise<void> {
    // Each step of a document has its own timeout.
    while (this.#documents.openCount > 0) {
      await systemClock.sleep(1_000);
      await this.#sample();
    }
    await persist("no message is left", async () => (await this.#stores.sample()).messages === 0)
      .catch((error) => this.#report(error.message));
    await Promise.all([this.#workers.stopAll(), this.#relays.stopAll()]);
    await this.#searchForClearText();
    if (!this.#hasFoundMessages) this.#report("the search for clear text cannot see the messages");
  }

  async #auditDocuments(): Promise<void> {
    const committed = await this.#documents.audit();
    console.log(`summary: ${committed} committed; ${this.#outcomeCounts}`);
    console.log(`kills: ${Object.entries(this.#kills).map((kill) => kill.join(" ")).join(", ")}`);
    for (const outcome of [...ENDINGS, "rolled back"] as const) {
      if (this.#documents.serialsWith(outcome).length === 0) this.#report(`nothing was ${outcome}`);
    }
  }

  #auditLimits(): void {
    const { uses, auditedCalls } = limitUseOf(this.#ledger, this.#redisOutages);
    console.log(`limits, from ${auditedCalls} of ${this.#ledger.of("call").length} calls:`);
    for (const { name, max, peak, atMs } of uses) {
      console.log(`  ${name}: at most ${peak} of ${max}`);
      if (peak > max) this.#report(`${name}: ${peak} at ${atMs}, but the limit is ${max}`);
      if (peak < max / 2) this.#report(`${name}: ${peak} is too low to test the limit of ${max}`);
    }
  }

  #auditGrowth(fromMs: number, durationMs: number, mustLevelOff: boolean): void {
    const heaps = heapsOf(this.#ledger, STEADY_WORKER);
    console.log(`medians of the middle and last thirds${mustLevelOff ? "" : " (not checked)"}:`);
    for (
      const { name, middle, last, margin } of growthOf(this.#samples, heaps, fromMs, durationMs)
    ) {
      console.log(`  ${name}: ${middle}, then ${last}`);
      const hasLevelledOff = last <= middle + margin;
      if (mustLevelOff && !hasLevelledOff) this.#report(`${name} grew from ${middle} to ${last}`);
    }
  }

  get #outcomeCounts(): string {
    return [...ENDINGS, "rolled back" as const]
      .map((outcome) => `${this.#documents.serialsWith(outcome).length} ${outcome}`).join(", ");
  }

  #printProgress(minute: number): void {
    const { keys, elements, weekRecords, outboxRows } = this.#samples.at(-1)!;
    const heaps = this.#workers.numbers.map((worker) =>
      heapsOf(this.#ledger, worker).at(-1)?.kib ?? "-"
    );
    console.log(
      `minute ${minute}: ${this.#outcomeCounts}, ${this.#documents.openCount} open; ` +
        `${keys} keys, ${elements} elements, ${weekRecords} records kept for a week, ` +
        `${outboxRows} rows; heaps ${heaps.join(" ")} KiB; ${this.#findings.size} findings`,
    );
  }

  #printEvents(): void {
    const byType = Map.groupBy(this.#ledger.of("event"), ({ type, code }) => code ?? type);
    console.log(`events: ${[...byType].map(([type, all]) => `${all.length} ${type}`).join(", ")}`);
  }

  #report(finding: string): void {
    if (!this.#findings.has(finding)) console.log(`FINDING: ${finding}`);
    this.#findings.add(finding);
  }

  async #saveData(): Promise<void> {
    saveEntries(this.#ledger, `${this.#folder}/entries.jsonl`);
    const outcomes = Object.fromEntries(this.#documents.outcomes);
    const data = { findings: [...this.#findings], outcomes, samples: this.#samples };
    writeFileSync(`${this.#folder}/audit.json`, JSON.stringify(data, null, 1));
    await this.#stores.copyTo(this.#folder)
      .catch((error) => console.log(`the servers' files were not copied: ${error}`));
  }
}
