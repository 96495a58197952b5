/**
 * Replaces the timers of a connection, so that an idle one uses no CPU time.
 *
 * @module
 */

import { systemClock } from "@bq/core/transport";
import type { ClusterHooks, Connection, RequestQueue } from "./shapes.ts";

/**
 * After its first answer, a connection sets a timer with a negative delay, and that one sets the next: a thousand a
 * second, and a warning of the platform. It also looks for timeouts ten times a second. So the first timer is set
 * only while requests are pending, and `checkTimeouts` takes the place of the second.
 */
export function replaceTimers(connection: Connection, hooks: ClusterHooks): void {
  const queue = connection.requestQueue;
  const schedule = queue?.scheduleCheckPendingRequests;
  if (queue === undefined || schedule === undefined) return;
  queue.scheduleCheckPendingRequests = () => {
    if (queue.pending.length > 0) schedule.call(queue);
  };
  const destroy = queue.destroy.bind(queue);
  let checking: AbortController | undefined;
  queue.destroy = () => {
    checking?.abort();
    destroy();
  };
  queue.scheduleRequestTimeoutCheck = () => {
    if (!queue.enforceRequestTimeout) return;
    queue.destroy();
    checking = new AbortController();
    // The client calls this once for each socket, when it has connected.
    const socket = connection.socket!;
    hooks.connected?.(socket);
    void checkTimeouts(queue, checking.signal, (sentAtMs) => hooks.timedOut?.(socket, sentAtMs));
  };
}

/**
 * Ends the requests that have timed out, and sleeps until the next deadline. A request that is sent meanwhile has at
 * least the timeout of the connection, so no sleep is longer than that.
 */
async function checkTimeouts(
  queue: RequestQueue,
  over: AbortSignal,
  timedOut: (sentAtMs: number) => unknown,
): Promise<void> {
  while (!over.aborted) {
    let waitMs = queue.requestTimeout;
    for (const request of queue.inflight.values()) {
      const leftMs = request.sentAt + request.requestTimeout - systemClock.now();
      if (leftMs > 0) waitMs = Math.min(waitMs, leftMs);
      else {
        timedOut(request.sentAt);
        request.timeoutRequest();
      }
    }
    if (!queue.isConnected() && queue.inflight.size === 0) return;
    await systemClock.sleep(waitMs, over);
  }
}
