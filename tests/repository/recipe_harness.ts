/**
 * Runs programs that contain the samples of `docs/guides/recipes.md`, read from the page itself
 * or from the examples that it links.
 *
 * A _site_ is where a program is deployed: a folder, a free port and the test's own servers. In a
 * program, `url` names the site's Redis. The page's database URL and port become the site's.
 *
 * @module
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import pg from "pg";
import { root } from "../../tools/shell.ts";
import type { RunningBroker } from "../fixtures/brokers/broker.ts";
import { freePort } from "../fixtures/brokers/port.ts";
import { startRedis } from "../fixtures/brokers/redis.ts";
import { startSql } from "../fixtures/brokers/sql.ts";
import { child, type ChildResult, eventually, type Platform } from "../fixtures/harness.ts";

const DATABASE_URL = "postgres://app@db/shop";
/** A program that runs longer is killed. */
const PROGRAM_TIMEOUT_MS = 120_000;
/** After an outage, a message may have to wait for a lease to expire. */
const RECOVERY_TIMEOUT_MS = 75_000;

/** Returns the sample under the heading that begins with these words. */
export function recipe(heading: string): string {
  const sections = readFileSync(`${root}docs/guides/recipes.md`, "utf8").split("\n## ");
  const section = sections.find((text) => text.startsWith(heading));
  const code = section?.match(/^```ts ignore\n([^]*?)^```/m)?.[1];
  assert.ok(code, `no recipe "${heading}"`);
  return code;
}

/** Returns an example without its imports of types, whose names a program may import as values. */
function readExample(path: string): string {
  return readFileSync(`${root}examples/${path}`, "utf8").replace(/^import type .*/gm, "");
}

/** The recipe for schedules that are set at run time. */
export const SWEEP_RECIPE: string = readExample("recipes/schedule_sweep.ts");

/** Registers the transactional handler on the program's `bq`. */
export const TRANSACTION_RECIPE: string = `${readExample("recipes/handle_write_publish.ts")}
const relay = await handleOrders(bq);
`;

/** Runs the program's `app` and `bq` until a signal arrives. */
export const HONO_RECIPE: string = `${readExample("recipes/hono_service.ts")}
import { runWorker } from "@bq/core/process";
await runWorker(bq, { services: [httpService(app)] });
`;

/** Starts the BullMQ forwarders on the program's `bq`. */
export const FORWARDER_RECIPE: string = `${readExample("recipes/bullmq_forwarders.ts")}
const connection = { url };
const { inbound, outbound } = startForwarders(bq, url);
`;

/** The progress bar's two routes on the program's `bq`, without the example's page and worker. */
export const PROGRESS_RECIPE: string = `
import { Jobs } from "@bq/core/jobs";
import { Hono } from "hono";
import { streamSSE } from "hono/streaming";
const EXPORT = "urn:babel:users:export";
const jobs = new Jobs(bq);
const app = new Hono();
${/^app\.post\([^]*(?=^export default)/m.exec(readExample("jobs/export.ts"))![0]}`;

/** A platform, or the command `deno serve`. */
export type Host = Platform | "deno serve";

/** A program's process. */
export class Program {
  /** What the program has printed so far, on standard output and error. */
  output = "";
  readonly #exited: Promise<ChildResult>;
  /** Undefined once the process has exited. */
  #pid: number | undefined;

  constructor(platform: Platform, args: readonly string[], env: Record<string, string>) {
    this.#exited = child(platform, args, {
      env,
      timeoutMs: PROGRAM_TIMEOUT_MS,
      onSpawn: (subprocess) => {
        this.#pid = subprocess.pid;
        subprocess.on("exit", () => this.#pid = undefined);
        for (const stream of [subprocess.stdout, subprocess.stderr]) {
          stream.on("data", (text: string) => this.output += text);
        }
      },
    });
  }

  /** Waits until `check` passes. Fails immediately if the program exits first. */
  async runsUntil(check: () => unknown): Promise<void> {
    await eventually(async () => this.#pid === undefined || await check(), {
      timeoutMs: RECOVERY_TIMEOUT_MS,
    });
    assert.notEqual(this.#pid, undefined, "the program has exited by itself");
  }

  /** Waits until the program has printed `text`. */
  prints(text: string): Promise<void> {
    return this.runsUntil(() => assert.ok(this.output.includes(text), `no "${text}" is printed`));
  }

  signal(name: "SIGTERM" | "SIGINT" | "SIGKILL"): void {
    // After `subprocess.kill`, Deno reports the signal in place of the exit code.
    if (this.#pid !== undefined) process.kill(this.#pid, name);
  }

  /** Asserts that the program exits with this code, and returns its standard output. */
  async assertExits(expectedCode: number = 0): Promise<string> {
    await eventually(() => assert.equal(this.#pid, undefined, "the program does not exit"));
    const { code, stdout } = await this.#exited;
    assert.equal(code, expectedCode, `the program exited with ${code}`);
    return stdout;
  }

  async kill(): Promise<void> {
    this.signal("SIGKILL");
    await this.#exited;
  }
}

/** The servers that a site needs. Both keep their data across a restart. */
export interface Needs {
  readonly broker?: boolean;
  readonly database?: boolean;
}

/** The programs and servers of one test. `withSite` creates and removes it. */
export interface Site {
  readonly broker: RunningBroker;
  readonly database: RunningBroker;
  /** The address of a program's HTTP server. */
  readonly origin: string;
  /** Saves `code` as a module, and starts it. */
  start(code: string, host?: Host): Program;
  /** Starts an example of the repository, with the site's port in `PORT`. */
  startFile(path: string, host: Host): Program;
  /** Runs SQL on a new connection, and returns the rows of a single statement. */
  query(sql: string): Promise<pg.QueryResultRow[]>;
}

/** Runs `work` on a new site. A failure includes the end of each program's output. */
export async function withSite<T>(needs: Needs, work: (site: Site) => Promise<T>): Promise<T> {
  const [broker, database, port] = await Promise.all([
    needs.broker ? startRedis({ persistent: true }) : undefined,
    needs.database ? startSql("postgres", { own: true }) : undefined,
    freePort(),
  ]);
  mkdirSync(`${root}.out`, { recursive: true });
  const folder = mkdtempSync(`${root}.out/recipe-`);
  const programs: Program[] = [];
  const site: Site = {
    get broker() {
      return broker ?? assert.fail("the site has no broker");
    },
    get database() {
      return database ?? assert.fail("the site has no database");
    },
    origin: `http://127.0.0.1:${port}`,
    start(code, host = "deno") {
      const path = `${folder}/main_${programs.length}.mts`;
      const deployed = code
        .replaceAll(DATABASE_URL, () => site.database.url)
        .replace("port: 3000", `hostname: "127.0.0.1", port: ${port}`);
      writeFileSync(path, `const url = ${JSON.stringify(broker?.url)};\n${deployed}`);
      return site.startFile(path, host);
    },
    startFile(path, host) {
      const env = { PORT: `${port}`, PROBES_PORT: "0" };
      const program = host === "deno serve"
        ? new Program("deno", ["serve", "-A", "--host=127.0.0.1", `--port=${port}`, path], env)
        : new Program(host, host === "deno" ? ["run", "-A", path] : [path], env);
      programs.push(program);
      return program;
    },
    query: (sql) => query(site.database.url, sql),
  };
  try {
    return await work(site);
  } catch (cause) {
    const outputs = programs.map(({ output }) => `A program printed:\n${output.slice(-3_000)}`);
    throw new Error([String(cause), ...outputs].join("\n\n"), { cause });
  } finally {
    await Promise.all(programs.map((program) => program.kill()));
    await Promise.all([broker?.stop(), database?.stop()]);
    rmSync(folder, { recursive: true });
  }
}

/** Returns true if a program connects to the recipes' database. */
export function usesDatabase(code: string): boolean {
  return code.includes(DATABASE_URL);
}

async function query(connectionString: string, sql: string): Promise<pg.QueryResultRow[]> {
  // A lost connection also rejects the query.
  const client = new pg.Client({ connectionString }).on("error", () => {});
  try {
    await client.connect();
    return (await client.query(sql)).rows;
  } finally {
    await client.end();
  }
}
