/**
 * The command `bq`: inspect queues and manage dead letters, on seven brokers. This entry point has
 * the type of `bq.config.ts`, and the command as a function.
 *
 * `bq.config.ts` exports this as its default:
 *
 * ```ts
 * import { defineConfig } from "@bq/cli";
 *
 * defineConfig({ url: "redis://127.0.0.1:6379", options: { maxAttempts: 5 } });
 * ```
 *
 * @module
 */

export { type Config, defineConfig } from "./setup/config.ts";
export type { Io, OutputStream } from "./terminal/io.ts";
export { run } from "./run.ts";
