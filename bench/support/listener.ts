/**
 * Runs a server in a process of its own.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

/** A running server. */
export interface Listener {
  /** Its port on 127.0.0.1. */
  readonly port: number;
  /** Ends the server. It also ends with this process. */
  stop(): Promise<void>;
}

/** Starts a program that prints its port, and ends with its standard input. */
export async function startListener(command: string, args: readonly string[]): Promise<Listener> {
  const child = spawn(command, args, { stdio: ["pipe", "pipe", "inherit"] });
  const ended = once(child, "exit");
  const listening = once(createInterface({ input: child.stdout }), "line");
  const [line] = await Promise.race([listening, ended.then(() => [])]);
  if (line === undefined) {
    throw new Error(`Cannot run '${command} ${args.join(" ")}': it printed no port`);
  }
  return {
    port: Number(line),
    async stop(): Promise<void> {
      child.stdin.end();
      await ended;
    },
  };
}
