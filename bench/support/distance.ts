/**
 * Puts a broker at a distance, as it is in any cloud. The proxy has its own process, so that it takes no time from
 * the client that is measured.
 *
 * @module
 */

import { fileURLToPath } from "node:url";
import { type Listener, startListener } from "./listener.ts";

/** The round trip to a distant broker, in milliseconds. */
export const DISTANCE_MS = 2;

/** The end of the title of a line that is measured at that distance. */
export const AWAY: string = `${DISTANCE_MS} ms away`;

/** Starts a proxy to a port of 127.0.0.1. It runs on Node, so that every platform meets the same one. */
export function atDistance(
  port: number,
  roundTripMs: number = DISTANCE_MS,
): Promise<Listener> {
  const program = fileURLToPath(new URL("./distance_program.ts", import.meta.url));
  return startListener(
    "node",
    ["--experimental-strip-types", "--no-warnings", program, String(port), String(roundTripMs)],
  );
}
