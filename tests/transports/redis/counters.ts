/**
 * Reads a Redis server's `INFO` counters, which tests poll to see what a client has tried.
 *
 * @module
 */

import { RespClient } from "../../fixtures/brokers/mod.ts";
import { eventually } from "../../fixtures/harness.ts";

/** Sums the numbers that the pattern's first group captures in a section of `INFO`. */
export async function readInfoCounter(
  server: RespClient,
  section: "clients" | "stats" | "commandstats" | "errorstats" | "memory",
  pattern: RegExp,
): Promise<number> {
  const lines = (await server.text("INFO", section)).split("\n");
  return lines.reduce((sum, line) => sum + Number(pattern.exec(line)?.[1] ?? 0), 0);
}

/** Waits until a client of the server on that port is in a blocking command. */
export async function untilBlocked(port: number): Promise<void> {
  const server = await RespClient.connect(port);
  await eventually(async () =>
    await readInfoCounter(server, "clients", /^blocked_clients:(\d+)/) > 0
  )
    .finally(() => server.close());
}
