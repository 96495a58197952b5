/**
 * Supervises a trial's worker processes: sends them commands, and copies their output to the
 * ledger.
 *
 * @module
 */

import { type ChildProcess, spawn } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { childEnvironment } from "../fixtures/brokers/shell.ts";
import { platformPath } from "../fixtures/harness.ts";
import type { Ledger } from "./ledger.ts";
import type { Command, WorkerPlan } from "./plan.ts";

const PROGRAM = fileURLToPath(new URL("programs/worker.ts", import.meta.url));
const ROOT = fileURLToPath(new URL("../..", import.meta.url));
export const PERMISSIONS: readonly string[] = [
  "--no-prompt",
  "--allow-read",
  "--allow-env",
  "--allow-sys",
  "--allow-net=127.0.0.1",
];

const DEFAULT_MAX_CRASHES = 30;

export interface WorkersOptions {
  /** The supervisor fails the trial after this many crashes. */
  readonly maxCrashes?: number;
  /** What runs the program. The default is Deno. */
  readonly platform?: "deno" | "bun";
  /** Further arguments for `deno run`. */
  readonly denoArgs?: readonly string[];
}

interface Worker {
  readonly number: number;
  readonly child: ChildProcess;
  readonly exited: Promise<void>;
}

/** Starts and stops workers, and replaces one that was killed. */
export class Workers {
  readonly #plan: WorkerPlan;
  readonly #ledger: Ledger;
  readonly #program: string;
  readonly #options: WorkersOptions;
  readonly #commands: Command[] = [];
  readonly #running: Worker[] = [];
  readonly #killed: Set<number> = new Set();
  #isShuttingDown = false;

  constructor(
    plan: Omit<WorkerPlan, "commands">,
    ledger: Ledger,
    program: string = PROGRAM,
    options: WorkersOptions = {},
  ) {
    this.#options = options;
    this.#program = program;
    this.#plan = { ...plan, commands: this.#commands };
    this.#ledger = ledger;
  }

  /** The numbers of the running workers, oldest first. */
  get numbers(): number[] {
    return this.#running.map(({ number }) => number);
  }

  /** Starts a worker, with extra commands for it alone. Resolves once it listens for SIGTERM. */
  start(...commands: Command[]): Promise<void> {
    return this.#waitUntilLoaded(this.#spawn(commands));
  }

  /** Kills a worker, and resolves when its successor has started. */
  async kill(number: number): Promise<void> {
    const { child, exited } = this.#running.find((worker) => worker.number === number)!;
    this.#killed.add(number);
    child.kill("SIGKILL");
    await exited;
    await this.#waitUntilLoaded(this.#ledger.spawned - 1);
  }

  /** Releases a handler that is blocking its event loop. */
  unblock(): void {
    mkdirSync(dirname(this.#plan.goFile), { recursive: true });
    writeFileSync(this.#plan.goFile, "");
  }

  /** Sends commands to all workers, including workers that start later. */
  broadcast(...commands: Command[]): void {
    this.#commands.push(...commands);
    for (const { child } of this.#running) child.stdin!.write(`${commands.join("\n")}\n`);
  }

  /** Shuts down the oldest worker gracefully. The signal is sent before the first `await`. */
  async stopOldest(): Promise<void> {
    const { child, exited } = this.#running[0]!;
    // Deno's own `kill` of a child would hide its exit code.
    process.kill(child.pid!, "SIGTERM");
    await exited;
  }

  async stopAll(): Promise<void> {
    this.#isShuttingDown = true;
    while (this.#running.length > 0) await this.stopOldest();
  }

  async killAll(): Promise<void> {
    this.#isShuttingDown = true;
    await Promise.all(this.#running.map(({ child, exited }) => {
      child.kill("SIGKILL");
      return exited;
    }));
    rmSync(this.#plan.goFile, { force: true });
  }

  #waitUntilLoaded(number: number): Promise<void> {
    return this.#ledger.until(
      "a worker has started",
      () => this.#ledger.events("loaded").some(({ worker }) => worker === number),
    );
  }

  #spawn(extraCommands: readonly Command[] = []): number {
    const number = this.#ledger.spawned++;
    const plan = { ...this.#plan, commands: [...this.#commands, ...extraCommands] };
    const { platform = "deno", denoArgs = [] } = this.#options;
    const flags = platform === "deno" ? [...PERMISSIONS, ...denoArgs] : [];
    const args = ["run", ...flags, this.#program, JSON.stringify(plan)];
    const env = childEnvironment({ NO_COLOR: "1", AWS_EC2_METADATA_DISABLED: "true" });
    const child = spawn(platformPath(platform)!, args, { cwd: ROOT, env });
    let stderr = "";
    child.stdin.on("error", () => {});
    child.stderr.setEncoding("utf8").on("data", (text: string) => stderr += text);
    createInterface({ input: child.stdout })
      .on("line", (line) => this.#ledger.append({ ...JSON.parse(line), worker: number }));
    const exited = new Promise<void>((resolve) => {
      child.on("close", (code) => {
        this.#running.splice(this.#running.indexOf(worker), 1);
        if (code !== 0) {
          this.#handleDeath(number, `worker ${number} exited with code ${code}: ${stderr}`);
        }
        resolve();
      });
    });
    const worker = { number, child, exited };
    this.#running.push(worker);
    return number;
  }

  #handleDeath(number: number, exitReport: string): void {
    const ledger = this.#ledger;
    const wasKilled = this.#killed.has(number) ||
      ledger.of("kills").some(({ worker }) => worker === number);
    if (!wasKilled) return ledger.giveUp(exitReport);
    ledger.deaths.push({ worker: number, published: ledger.published });
    const { maxCrashes = DEFAULT_MAX_CRASHES } = this.#options;
    if (ledger.deaths.length === maxCrashes) {
      ledger.giveUp(`workers have crashed ${maxCrashes} times`);
    } else if (!this.#isShuttingDown) this.#spawn();
  }
}
