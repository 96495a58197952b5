/**
 * Puts a broker at a distance, as it is in any cloud. The proxy has its own process, so that it takes no time from
 * the client that is measured.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

/** The round trip to a distant broker, in milliseconds. */
export const DISTANCE_MS = 2;

/** The end of the title of a line that is measured at that distance. */
export const AWAY: string = `${DISTANCE_MS} ms away`;

/** A second way to a broker, with a delay. */
export interface Distant {
  /** The port on 127.0.0.1 that leads to the broker. */
  readonly port: number;
  /** Ends the proxy. It also ends with this process. */
  stop(): Promise<void>;
}

/** Starts a proxy to a port of 127.0.0.1. It runs on Node, so that every platform meets the same one. */
export async function atDistance(
  port: number,
  roundTripMs: number = DISTANCE_MS,
): Promise<Distant> {
  const program = fileURLToPath(new URL("./distance_program.ts", import.meta.url));
  const child = spawn(
    "node",
    ["--experimental-strip-types", "--no-warnings", program, String(port), String(roundTripMs)],
    { stdio: ["pipe", "pipe", "inherit"] },
  );
  const ended = once(child, "exit");
  const listening = once(createInterface({ input: child.stdout }), "line");
  const [line] = await Promise.race([listening, ended.then(() => [])]);
  if (line === undefined) throw new Error(`Cannot delay port ${port}: the proxy has ended`);
  return {
    port: Number(line),
    async stop(): Promise<void> {
      child.stdin.end();
      await ended;
    },
  };
}
