/**
 * The `bq` command, which inspects queues and manages dead letters on seven brokers. This entry
 * point exports `defineConfig` for the config file, and `run`, which runs a command from code.
 *
 * In `bq.config.ts`, make the result of `defineConfig` the default export:
 *
 * ```ts
 * import { defineConfig } from "@bq/cli"; // Bun and Node: "@bq/core/cli"
 *
 * defineConfig({ url: "redis://127.0.0.1:6379", options: { maxAttempts: 5 } });
 * ```
 *
 * @module
 */

export { type Config, defineConfig } from "./setup/config.ts";
export type { Io, OutputStream } from "./terminal/io.ts";
export { run } from "./run.ts";
