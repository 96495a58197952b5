/**
 * Compares jobs whose results are encrypted with jobs whose results are stored in clear, on Deno.
 * Redis on loopback is the broker and the companion, and handlers only return the result.
 *
 * Each contender is a process (`encryption_program.ts`), and they take turns after a warm-up round.
 * If the argument is the path of another checkout, its clear jobs take part in the small workloads.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { loadavg } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { RespClient, startRedis } from "../../tests/fixtures/brokers/mod.ts";
import { median } from "../support/load.ts";
import { report } from "../support/measure.ts";
import { roundsAndJobs } from "../support/rounds.ts";
import type { Contender, Round } from "./encryption_program.ts";

const PROGRAM = fileURLToPath(new URL("encryption_program.ts", import.meta.url));
const THIS_CHECKOUT = fileURLToPath(new URL("../..", import.meta.url));
const otherCheckout = process.argv[2];
const [ROUNDS, SMALL_JOBS] = roundsAndJobs(7, 3_000);

const WORKLOADS = [
  { label: "100 bytes", resultBytes: 100, jobCount: SMALL_JOBS },
  { label: "100 bytes, 50 handlers", resultBytes: 100, jobCount: SMALL_JOBS, concurrency: 50 },
  { label: "1 MiB", resultBytes: 2 ** 20, jobCount: 100 },
];

interface Runner {
  readonly name: string;
  readonly rounds: Round[];
  runRound(): Promise<Round>;
  stop(): Promise<unknown>;
}

function startRunner(name: string, checkout: string, contender: Contender): Runner {
  const config = join(checkout, "deno.json");
  const args = ["run", "-A", "--no-lock", "--config", config, PROGRAM, JSON.stringify(contender)];
  const child = spawn(process.execPath, args, { stdio: ["pipe", "pipe", "inherit"] });
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  return {
    name,
    rounds: [],
    async runRound(): Promise<Round> {
      child.stdin.write("\n");
      const { done, value } = await lines.next();
      if (done) throw new Error(`The process for '${name}' has exited`);
      return JSON.parse(value);
    },
    stop: () => once((child.stdin.end(), child), "exit"),
  };
}

const broker = await startRedis({ own: true });
const admin = await RespClient.connect(broker.port);
try {
  for (const { label, ...workload } of WORKLOADS) {
    const contender = { ...workload, url: broker.url };
    const runners = [
      startRunner("clear", THIS_CHECKOUT, contender),
      startRunner("encrypted", THIS_CHECKOUT, { ...contender, isEncrypted: true }),
    ];
    // Release 0.19.0 refuses a result of more than 64 KiB.
    if (otherCheckout !== undefined && workload.resultBytes <= 65_536) {
      runners.push(startRunner("clear, other checkout", otherCheckout, contender));
    }
    for (let round = 0; round <= ROUNDS; round++) {
      for (const runner of round % 2 === 0 ? runners : runners.toReversed()) {
        await admin.call("FLUSHALL");
        const result = await runner.runRound();
        if (round > 0) runner.rounds.push(result);
      }
    }
    await Promise.all(runners.map((runner) => runner.stop()));

    console.log(`Results of ${label}, at a load average of ${loadavg()[0]!.toFixed(1)}`);
    for (const { name, rounds } of runners) {
      const medianOf = (field: keyof Round): number => median(rounds.map((round) => round[field]));
      report(`jobs per second, ${name}`, medianOf("jobsPerSecond"));
      report(`CPU µs per job, ${name}`, medianOf("cpuUs"));
      report(`ms to read ${workload.jobCount} statuses, ${name}`, medianOf("readMs"));
    }
  }
} finally {
  await admin.close();
  await broker.stop();
}
