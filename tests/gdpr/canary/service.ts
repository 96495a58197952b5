/**
 * Sets up the service that `canary_test.ts` runs, and records all of its output. A _marked_ value
 * is in a field that has `x-gdpr-sensitive`, and so must not appear in that output.
 *
 * @module
 */

import {
  type BabelQueue,
  type BabelQueueEvent,
  defineMessage,
  logEvents,
  type MessageDefinition,
  monitor,
} from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, sqlStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { definitionProvider, schema, type SchemaProvider } from "@bq/core/schema";
import { pgExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import { inspect } from "node:util";
import pg from "pg";
import { z } from "zod";
import { assertExitCode, folderWithConfig, runBq as runCommand } from "../../cli/command.ts";
import { type Traced, withTracedClient } from "../../otel/traced.ts";
import { MARKED, READABLE } from "./values.ts";

const MARK = { "x-gdpr-sensitive": true };
const payload = z.looseObject({
  scenario: z.string(),
  age: z.int(),
  plan: z.string(),
  email: z.string().max(20).meta({ "x-gdpr-sensitive": "contact" }),
  name: z.string().meta(MARK),
  notes: z.array(z.object({ text: z.string().meta(MARK) })),
});
/** The payload of every message. Its `scenario` tells handlers and middleware how to behave. */
export type User = typeof MARKED & { scenario: string; age: number; plan: string; extra?: unknown };
type Definition = MessageDefinition<User, User>;

export const Created: Definition = defineMessage(READABLE.urn, payload);
export const Welcome: Definition = defineMessage("urn:babel:users:welcome", payload);
export const Report: Definition = defineMessage("urn:babel:users:report", payload);
export const Indexed: Definition = defineMessage("urn:babel:users:indexed", payload);
export const Validated: Definition = defineMessage("urn:babel:users:validated", payload);
export const Unhandled: Definition = defineMessage("urn:babel:users:unhandled", payload);
const definitions = [Created, Welcome, Report, Indexed, Validated, Unhandled];
export const schemas: SchemaProvider = definitionProvider(definitions);
const cipher = new AesGcmCipher(new Uint8Array(32).fill(7));

/** Returns the payload for a scenario. */
export function user(scenario: string): User {
  return { scenario, age: 7, plan: READABLE.unmarked, ...MARKED, extra: READABLE.undeclared };
}

/** Returns an error that quotes marked values and an unmarked one, which must stay readable. */
export function errorAbout({ plan, name, email }: User): Error {
  return new Error(`${plan}: cannot mail ${name} at ${email}`);
}

/** Prints all of a value. For an error, that includes its stack and its causes. */
export function dump(value: unknown): string {
  const unlimited = { maxArrayLength: null, maxStringLength: null };
  return inspect(value, { depth: 20, showHidden: true, ...unlimited });
}

/** The configuration for one run of the service. */
export interface Setup {
  readonly redisUrl: string;
  readonly postgresUrl: string;
  readonly companion: "Redis" | "PostgreSQL";
  /** Without a logger, the client writes its own warnings to the console. */
  readonly hasLogger: boolean;
}

/** A running service, whose queue is `users`. */
export interface Service extends Traced {
  readonly redisUrl: string;
  readonly jobs: Jobs;
  readonly pool: pg.Pool;
  readonly probes: (request: Request) => Promise<Response>;
  readonly logs: readonly string[];
  readonly events: readonly BabelQueueEvent[];
  /** The errors that the service has caught: in a middleware, from a publish, or from a job. */
  readonly rejections: unknown[];
  /** The output of all commands so far. */
  readonly terminal: readonly string[];
  /** Runs `bq` with the service's config, checks its exit code, and returns its output. */
  command(line: string, options?: { stdin?: string; code?: number }): Promise<string>;
}

/** Runs `work` with a service, and records the console meanwhile. */
export async function withService(
  setup: Setup,
  work: (service: Service) => Promise<void>,
): Promise<void> {
  const logs: string[] = [];
  const events: BabelQueueEvent[] = [];
  const rejections: unknown[] = [];
  const terminal: string[] = [];
  const pool = new pg.Pool({ connectionString: setup.postgresUrl });
  const options = {
    queue: "users",
    companion: setup.companion === "Redis" ? true : sqlCompanion(pgExecutor(pool)),
    deadLetter: { stack: true },
    maxAttempts: 2,
    retry: { baseMs: 10 },
  };
  const cwd = folderWithConfig({ url: setup.redisUrl, options, definitions, cipher });
  const command: Service["command"] = async (line, { stdin = "", code = 0 } = {}) => {
    const { stdout, stderr } = assertExitCode(
      await runCommand(line.split(" "), { cwd, stdin }),
      code,
    );
    terminal.push(stdout, stderr);
    return stdout + stderr;
  };

  const realConsole = { ...console };
  for (const level of ["log", "debug", "info", "warn", "error"] as const) {
    console[level] = (...parts: unknown[]) => void logs.push(dump(parts));
  }
  const client = {
    ...options,
    transport: redis(setup.redisUrl),
    ...(setup.hasLogger && { onEvent: logEvents(console, { level: "debug" }) }),
  };
  // `withTracedClient` has added `otel()` as the first plugin.
  const serve = async (tracing: Traced): Promise<void> => {
    const { bq } = tracing;
    const probes = monitor(bq);
    bq.use({ name: "recorder", event: (event) => void events.push(event) });
    await addPlugins(bq, pool, rejections);
    const jobs = new Jobs(bq);
    await work({
      ...tracing,
      redisUrl: setup.redisUrl,
      jobs,
      pool,
      probes,
      logs,
      events,
      rejections,
      terminal,
      command,
    });
  };
  try {
    await withTracedClient(serve, { detail: "all" }, client);
  } finally {
    Object.assign(console, realConsole);
    await pool.end();
  }
}

async function addPlugins(bq: BabelQueue, pool: pg.Pool, rejections: unknown[]): Promise<void> {
  const handledIds = sqlStore(pgExecutor(pool));
  await handledIds.migrate();
  bq.use(idempotent(handledIds, { onDuplicate: () => console.info("skipped a duplicate") }));
  // This simulates a transaction around the handler, whose failed commit quotes a row.
  bq.use(async (ctx, next) => {
    await next().catch((error) => {
      rejections.push(error);
      throw error;
    });
    if (ctx.envelope.data.scenario === "outer-middleware") throw errorAbout(user("commit"));
  });
  bq.use(schema(schemas));
  bq.use(gdpr({ schemas, cipher }));
}
