/**
 * Runs a benchmark's helper server, such as a proxy, in a child process.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

export interface Listener {
  /** The server's port on 127.0.0.1. */
  readonly port: number;
  /** Stops the server and waits for it to exit. The server also exits when this process does. */
  stop(): Promise<void>;
}

/**
 * Starts a server program and waits until it listens. The program must print its port as its first
 * line, and must exit when its standard input closes.
 */
export async function startListener(command: string, args: readonly string[]): Promise<Listener> {
  const child = spawn(command, args, { stdio: ["pipe", "pipe", "inherit"] });
  const exited = once(child, "exit");
  const firstLine = once(createInterface({ input: child.stdout }), "line");
  const [portLine] = await Promise.race([firstLine, exited.then(() => [])]);
  if (portLine === undefined) {
    throw new Error(`Cannot run '${command} ${args.join(" ")}': it printed no port`);
  }
  return {
    port: Number(portLine),
    async stop(): Promise<void> {
      child.stdin.end();
      await exited;
    },
  };
}
