/**
 * Prints the calls that bursts make over a client, and whether its instrumentation has recorded a span. The arguments
 * are the client's package, the URL of its server, and `plain` or `instrumented`.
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
import { BasicTracerProvider } from "@opentelemetry/sdk-trace-base";
import type { Link } from "../../../features/companion/link.ts";

interface Stores {
  readonly companion: Companion;
  readonly marks: ClaimingStore;
  close(): Promise<unknown>;
}

const URN = "urn:babel:mails:remind";
const BURST = 640;
const [name, url, mode] = process.argv.slice(2) as [keyof typeof CLIENTS, string, string];
// An instrumentation patches what is required after it.
const require = createRequire(import.meta.url);
let [calls, spans] = [0, 0];

async function onSql(executor: SqlExecutor<unknown>, close: Stores["close"]): Promise<Stores> {
  const marks = sqlStore(executor);
  await marks.migrate();
  return { companion: sqlCompanion(executor), marks, close };
}

/** Counts the calls of a method. It changes the prototype, because a method of the instance makes a wrapped client. */
function count(
  prototype: Record<string, (...args: unknown[]) => unknown>,
  name: string,
  counts: (first: unknown) => boolean = () => true,
): void {
  const method = prototype[name]!;
  prototype[name] = function (...args: unknown[]): unknown {
    if (counts(args[0])) calls++;
    return method.apply(this, args);
  };
}

// A pool has one connection, so that its calls keep their order. Over several, the write of cancelable timers can
// overtake their read, which costs a further call.
const CLIENTS = {
  pg(): Promise<Stores> {
    const pool = new (require("pg").Pool)({ connectionString: url, max: 1 });
    pool.on("release", () => calls++);
    return onSql(pgExecutor(pool), () => pool.end());
  },
  mysql2(): Promise<Stores> {
    const pool = require("mysql2/promise").createPool({ uri: url, connectionLimit: 1 });
    // It has no event for a connection that goes straight to a waiting call.
    count(Object.getPrototypeOf(pool.pool), "getConnection");
    return onSql(mysqlExecutor(pool), () => pool.end());
  },
  ioredis(): Stores {
    const Redis = require("ioredis");
    // The check of the server's role runs on a timer.
    count(
      Redis.prototype,
      "sendCommand",
      (command) => Object(command).name.toLowerCase() !== "info",
    );
    const client = new Redis(url);
    const close = () => client.quit();
    return { companion: redisCompanion(client), marks: redisStore(client), close };
  },
};

if (mode === "instrumented") {
  const exported = require(`@opentelemetry/instrumentation-${name}`);
  const [, Instrumentation] = Object.entries(exported)
    .find(([key]) => key.endsWith("Instrumentation"))! as [string, typeof exported];
  const done = (): Promise<void> => Promise.resolve();
  const counter = { onStart() {}, onEnd: () => void spans++, forceFlush: done, shutdown: done };
  new Instrumentation({ requireParentSpan: false })
    .setTracerProvider(new BasicTracerProvider({ spanProcessors: [counter] }));
}

const { companion, marks, close } = await CLIENTS[name]();
const bq = new BabelQueue(memory(), { companion, onEvent() {} });

async function callsOfRound(round: string): Promise<Record<string, number>> {
  const callsOf = async (operation: (id: string) => unknown): Promise<number> => {
    calls = 0;
    await Promise.all(Array.from({ length: BURST }, (_, n) => operation(`${mode}-${round}-${n}`)));
    return calls;
  };
  const later = { delayMs: 86_400_000, cancelable: true };
  return {
    publish: await callsOf((messageId) => bq.publish(URN, {}, { ...later, messageId })),
    claim: await callsOf((id) => marks.claim(id, "token", 60_000)),
    remember: await callsOf((id) => marks.remember(id)),
  };
}

// The first round makes the tables, loads the scripts and lets the instrumentation meet the pool.
await callsOfRound("first");
// The first timer starts a check of the store, whose calls run beside the others.
await (await bq.internals.companion as Link).environment.checking;
const found = await callsOfRound("second");
await bq.close();
await close();
console.log(JSON.stringify({ calls: found, isTraced: spans > 0 }));
