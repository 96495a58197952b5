/**
 * Replaces two timers of a kafkajs connection, so that an idle connection uses no CPU time:
 *
 * - After its first response, kafkajs checks for unsent requests with a timer that keeps rearming
 *   itself with a negative delay. It fires a thousand times a second, and causes a runtime warning.
 *   Here it is set only while there are unsent requests.
 * - kafkajs polls for request timeouts ten times a second. `checkTimeouts` instead sleeps until the
 *   next deadline.
 *
 * @module
 */

import { systemClock } from "@bq/core/transport";
import type { ClusterHooks, Connection, RequestQueue } from "./shapes.ts";

/** Patches a connection's timers, and makes it call the `connected` and `timedOut` hooks. */
export function replaceTimers(connection: Connection, hooks: ClusterHooks): void {
  const queue = connection.requestQueue;
  const schedulePendingCheck = queue?.scheduleCheckPendingRequests;
  if (queue === undefined || schedulePendingCheck === undefined) return;
  queue.scheduleCheckPendingRequests = () => {
    if (queue.pending.length > 0) schedulePendingCheck.call(queue);
  };
  const clearTimers = queue.destroy.bind(queue);
  let timeoutLoop: AbortController | undefined;
  queue.destroy = () => {
    timeoutLoop?.abort();
    clearTimers();
  };
  queue.scheduleRequestTimeoutCheck = () => {
    if (!queue.enforceRequestTimeout) return;
    queue.destroy();
    timeoutLoop = new AbortController();
    // kafkajs calls this method once per socket, when the socket has connected.
    const socket = connection.socket!;
    hooks.connected?.(socket);
    void checkTimeouts(queue, timeoutLoop.signal, (sentAtMs) => hooks.timedOut?.(socket, sentAtMs));
  };
}

/**
 * Fails the requests that have timed out, then sleeps until the next deadline. No sleep exceeds the
 * connection's timeout, because a request that is sent meanwhile has at least that timeout.
 */
async function checkTimeouts(
  queue: RequestQueue,
  stopped: AbortSignal,
  onTimeout: (sentAtMs: number) => unknown,
): Promise<void> {
  while (!stopped.aborted) {
    let waitMs = queue.requestTimeout;
    for (const request of queue.inflight.values()) {
      const remainingMs = request.sentAt + request.requestTimeout - systemClock.now();
      if (remainingMs > 0) waitMs = Math.min(waitMs, remainingMs);
      else {
        onTimeout(request.sentAt);
        request.timeoutRequest();
      }
    }
    if (!queue.isConnected() && queue.inflight.size === 0) return;
    await systemClock.sleep(waitMs, stopped);
  }
}
