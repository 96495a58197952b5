/**
 * The worker processes of a trial, and their supervisor.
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

/** The supervisor gives up after so many crashes. */
const MAX_CRASHES = 30;

interface Worker {
  readonly number: number;
  readonly child: ChildProcess;
  readonly ended: Promise<void>;
}

/** Starts and stops workers, and replaces one that was killed. */
export class Workers {
  readonly #plan: WorkerPlan;
  readonly #ledger: Ledger;
  readonly #program: string;
  readonly #commands: Command[] = [];
  readonly #running: Worker[] = [];
  readonly #killed: Set<number> = new Set();
  #over = false;

  constructor(plan: Omit<WorkerPlan, "commands">, ledger: Ledger, program: string = PROGRAM) {
    this.#program = program;
    this.#plan = { ...plan, commands: this.#commands };
    this.#ledger = ledger;
  }

  /** Starts one more, with commands for it alone. Resolves when it hears a stop. */
  start(...commands: Command[]): Promise<void> {
    return this.#loaded(this.#spawn(commands));
  }

  /** Kills a worker, and resolves when its successor has started. */
  async kill(number: number): Promise<void> {
    const { child, ended } = this.#running.find((worker) => worker.number === number)!;
    this.#killed.add(number);
    child.kill("SIGKILL");
    await ended;
    await this.#loaded(this.#ledger.spawned - 1);
  }

  /** Lets a handler that blocks the event loop go on. */
  unblock(): void {
    mkdirSync(dirname(this.#plan.goFile), { recursive: true });
    writeFileSync(this.#plan.goFile, "");
  }

  /** Gives commands to all workers, also to later ones. */
  tell(...commands: Command[]): void {
    this.#commands.push(...commands);
    for (const { child } of this.#running) child.stdin!.write(`${commands.join("\n")}\n`);
  }

  /** Stops the oldest one cleanly. The signal is sent before the first wait. */
  async stopOldest(): Promise<void> {
    const { child, ended } = this.#running[0]!;
    // Deno's own `kill` of a child would hide its exit code.
    process.kill(child.pid!, "SIGTERM");
    await ended;
  }

  async stopAll(): Promise<void> {
    this.#over = true;
    while (this.#running.length > 0) await this.stopOldest();
  }

  async killAll(): Promise<void> {
    this.#over = true;
    await Promise.all(this.#running.map(({ child, ended }) => (child.kill("SIGKILL"), ended)));
    rmSync(this.#plan.goFile, { force: true });
  }

  #loaded(number: number): Promise<void> {
    return this.#ledger.until(
      "a worker has started",
      () => this.#ledger.events("loaded").some(({ worker }) => worker === number),
    );
  }

  #spawn(own: readonly Command[] = []): number {
    const number = this.#ledger.spawned++;
    const plan = { ...this.#plan, commands: [...this.#commands, ...own] };
    const args = ["run", ...PERMISSIONS, this.#program, JSON.stringify(plan)];
    const env = childEnvironment({ NO_COLOR: "1", AWS_EC2_METADATA_DISABLED: "true" });
    const child = spawn(platformPath("deno")!, args, { cwd: ROOT, env });
    let stderr = "";
    child.stdin.on("error", () => {});
    child.stderr.setEncoding("utf8").on("data", (text: string) => stderr += text);
    createInterface({ input: child.stdout })
      .on("line", (line) => this.#ledger.enter({ ...JSON.parse(line), worker: number }));
    const ended = new Promise<void>((resolve) => {
      child.on("close", (code) => {
        this.#running.splice(this.#running.indexOf(worker), 1);
        if (code !== 0) this.#died(number, `a worker ended with ${code}: ${stderr}`);
        resolve();
      });
    });
    const worker = { number, child, ended };
    this.#running.push(worker);
    return number;
  }

  #died(number: number, what: string): void {
    const ledger = this.#ledger;
    const wasKilled = this.#killed.has(number) ||
      ledger.of("kills").some(({ worker }) => worker === number);
    if (!wasKilled) return ledger.giveUp(what);
    ledger.deaths.push({ worker: number, published: ledger.published });
    if (ledger.deaths.length === MAX_CRASHES) ledger.giveUp("the crashes do not end");
    else if (!this.#over) this.#spawn();
  }
}
