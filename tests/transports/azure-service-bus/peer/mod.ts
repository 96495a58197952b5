/**
 * Starts the _peer_, a simulated Service Bus (see README.md), as a child process, and gives tests
 * access to its control API.
 *
 * @module
 */

import { fileURLToPath } from "node:url";
import type { RunningBroker } from "../../../fixtures/brokers/broker.ts";
import type { Certificates } from "../../../fixtures/brokers/certificates.ts";
import { owned, Server } from "../../../fixtures/brokers/server.ts";
import { platformPath, requireOrSkip } from "../../../fixtures/harness.ts";
import type { Control } from "./control.ts";

export type { WireMessage } from "./control.ts";
export type { EntitySettings } from "./entity.ts";

/** The policy that has all rights. */
export const ROOT = { username: "root", password: "c2VjcmV0+/8=" };

/** Calls a method of the peer's {@linkcode Control}. */
export type Call = <Name extends keyof Control>(
  name: Name,
  ...args: Parameters<Control[Name]>
) => Promise<ReturnType<Control[Name]>>;

/** Returns the connection string of a peer. */
export function connectionString(port: number, { username, password }: typeof ROOT = ROOT): string {
  return `Endpoint=sb://127.0.0.1:${port};SharedAccessKeyName=${username};` +
    `SharedAccessKey=${password};UseDevelopmentEmulator=true`;
}

/** Returns a function that calls the control API of the peer at a connection string. */
export function controlOf(url: string): Call {
  return async (...call: unknown[]) => {
    const response = await fetch(`http://${/\/\/([^;]*)/.exec(url)![1]}/$control`, {
      method: "POST",
      body: JSON.stringify(call),
    });
    if (!response.ok) throw new Error(`Cannot call '${call[0]}': ${await response.text()}`);
    return await response.json();
  };
}

/** Returns true if tests must be skipped because Node, which runs the peer, is missing. */
export function absentPeer(): boolean {
  return requireOrSkip("node", platformPath("node") !== null, "run 'npm ci'");
}

/** Starts a peer. With certificates, it also serves TLS on `port + 1`. */
export async function startPeer(tls?: Certificates): Promise<RunningBroker> {
  const program = fileURLToPath(new URL("main.ts", import.meta.url));
  const server = await Server.start({
    name: "the Service Bus peer",
    offsets: [1],
    startTimeoutMs: 90_000,
    command: (
      port,
    ) => [platformPath("node")!, program, `${port}`, ...(tls ? [tls.cert, tls.key] : [])],
    answers: async (port, pid) =>
      pid === await controlOf(connectionString(port))("pid").catch(() => 0),
  });
  return { url: connectionString(server.port), ...owned(server) };
}
