/**
 * A proxy that adds network latency to a broker on this machine.
 *
 * @module
 */

import { once } from "node:events";
import { Worker } from "node:worker_threads";

/** A running latency proxy. */
export interface LatencyProxy {
  readonly port: number;
  close(): Promise<void>;
}

/**
 * Starts a proxy that delays each direction by 1 ms. It runs in its own thread, so that its work is
 * not measured.
 */
export async function startLatencyProxy(port: number): Promise<LatencyProxy> {
  const thread = new Worker(new URL("./latency_proxy_thread.ts", import.meta.url), {
    workerData: port,
  });
  const [proxyPort] = await once(thread, "message");
  return {
    port: proxyPort as number,
    async close() {
      await thread.terminate();
    },
  };
}
