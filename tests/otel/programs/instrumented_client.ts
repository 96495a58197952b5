/**
 * Runs bursts of concurrent operations through a database client, for
 * `instrumented_clients_test.ts`. Prints how many calls each burst made, and whether the client's
 * instrumentation recorded a span.
 *
 * The arguments are the client's package name, the server's URL, and `plain` or `instrumented`.
 *
 * @module
 */

import { createRequire } from "node:module";
import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { type ClaimingStore, redisStore, sqlStore } from "@bq/core/idempotency";
import { mysqlExecutor, pgExecutor, type SqlExecutor } from "@bq/core/sql";
import { redisCompanion } from "@bq/redis";
import { TracerProvider } from "@opentelemetry/sdk-trace";
import type { Link } from "../../../features/companion/link.ts";

interface Stores {
  readonly companion: Companion;
  readonly idempotency: ClaimingStore;
  close(): Promise<unknown>;
}

const URN = "urn:babel:mails:remind";
const BURST_SIZE = 640;
const [name, url, mode] = process.argv.slice(2) as [keyof typeof CLIENTS, string, string];
// An instrumentation patches only the packages that are required after it has been created.
const require = createRequire(import.meta.url);
let calls = 0;
let spans = 0;

async function createSqlStores(
  executor: SqlExecutor<unknown>,
  close: Stores["close"],
): Promise<Stores> {
  const idempotency = sqlStore(executor);
  await idempotency.migrate();
  return { companion: sqlCompanion(executor), idempotency, close };
}

/**
 * Counts the calls of a method. It patches the prototype, because the library treats a client with
 * a method on the instance as a wrapped client.
 */
function countCallsOf(
  prototype: Record<string, (...args: unknown[]) => unknown>,
  name: string,
  shouldCount: (first: unknown) => boolean = () => true,
): void {
  const method = prototype[name]!;
  prototype[name] = function (...args: unknown[]): unknown {
    if (shouldCount(args[0])) calls++;
    return method.apply(this, args);
  };
}

// Each pool has one connection, so that its calls stay in order. With several connections, the
// write of cancelable timers can overtake their read, which costs an extra call.
const CLIENTS = {
  pg(): Promise<Stores> {
    const pool = new (require("pg").Pool)({ connectionString: url, max: 1 });
    pool.on("release", () => calls++);
    return createSqlStores(pgExecutor(pool), () => pool.end());
  },
  mysql2(): Promise<Stores> {
    const pool = require("mysql2/promise").createPool({ uri: url, connectionLimit: 1 });
    // mysql2 emits no event for a connection that goes straight to a waiting call.
    countCallsOf(Object.getPrototypeOf(pool.pool), "getConnection");
    return createSqlStores(mysqlExecutor(pool), () => pool.end());
  },
  ioredis(): Stores {
    const Redis = require("ioredis");
    // Ignore INFO, because the check of the server's role sends it on a timer.
    countCallsOf(
      Redis.prototype,
      "sendCommand",
      (command) => Object(command).name.toLowerCase() !== "info",
    );
    const client = new Redis(url);
    const close = () => client.quit();
    return { companion: redisCompanion(client), idempotency: redisStore(client), close };
  },
};

if (mode === "instrumented") {
  const exported = require(`@opentelemetry/instrumentation-${name}`);
  const [, Instrumentation] = Object.entries(exported)
    .find(([key]) => key.endsWith("Instrumentation"))! as [string, typeof exported];
  const done = (): Promise<void> => Promise.resolve();
  const counter = { onStart() {}, onEnd: () => void spans++, forceFlush: done, shutdown: done };
  new Instrumentation({ requireParentSpan: false })
    .setTracerProvider(new TracerProvider({ spanProcessors: [counter] }));
}

const { companion, idempotency, close } = await CLIENTS[name]();
const bq = new BabelQueue(memory(), { companion, onEvent() {} });

async function measureRound(round: string): Promise<Record<string, number>> {
  const measureBurst = async (operation: (id: string) => unknown): Promise<number> => {
    calls = 0;
    await Promise.all(
      Array.from({ length: BURST_SIZE }, (_, n) => operation(`${mode}-${round}-${n}`)),
    );
    return calls;
  };
  const later = { delayMs: 86_400_000, cancelable: true };
  return {
    publish: await measureBurst((messageId) => bq.publish(URN, {}, { ...later, messageId })),
    claim: await measureBurst((id) => idempotency.claim(id, "token", 60_000)),
    remember: await measureBurst((id) => idempotency.remember(id)),
  };
}

// Warm up: create the tables, load the scripts and let the instrumentation see the pool.
await measureRound("first");
// The first timer starts a check of the store. Wait for it, so that its calls are not counted.
await (await bq.internals.companion as Link).environment.checking;
const callsPerBurst = await measureRound("second");
await bq.close();
await close();
console.log(JSON.stringify({ calls: callsPerBurst, isTraced: spans > 0 }));
