/**
 * Simulates a remote broker with a proxy that adds network latency. The proxy runs in its own
 * process, so that it takes no event-loop time from the client being measured.
 *
 * @module
 */

import { fileURLToPath } from "node:url";
import { platformPath } from "../../tests/fixtures/child.ts";
import { type Listener, startListener } from "./listener.ts";

/** The round-trip time that the proxy adds by default. */
export const DISTANCE_MS = 2;

/** The label for result rows that are measured through the proxy. */
export const AWAY: string = `${DISTANCE_MS} ms away`;

/**
 * Starts a delaying proxy to `port` on 127.0.0.1. The proxy always runs on the Node that `npm ci`
 * installs, so that benchmarks on every runtime use the same proxy.
 */
export function atDistance(
  port: number,
  roundTripMs: number = DISTANCE_MS,
): Promise<Listener> {
  const node = platformPath("node");
  if (node === null) {
    throw new Error("Cannot start the proxy: it needs Node 26 or newer, and 'npm ci'");
  }
  const programPath = fileURLToPath(new URL("./distance_program.ts", import.meta.url));
  return startListener(
    node,
    [programPath, String(port), String(roundTripMs)],
  );
}
