/**
 * Feeds a monitor with the outbox events of relays that use another client than the monitor's.
 *
 * Dashboards sum all scrapes, so only one monitor counts such a client's rows: the client's own,
 * even if it is created later, or else the first that lists one of the client's relays.
 *
 * @module
 */

import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import { clientsByRelay } from "../../internal/util/relay_clients.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";

type Observer = (event: BabelQueueEvent) => void;

const observersByClient: WeakMap<BabelQueue, Observer> = /* @__PURE__ */ new WeakMap();

/** Passes the outbox events of `relays` to `observer`, which already observes `ownClient`. */
export function observeRelays(
  ownClient: BabelQueue,
  relays: readonly object[],
  observer: Observer,
): void {
  observersByClient.set(ownClient, observer);
  for (const relay of relays) {
    const client = clientsByRelay.get(relay) as BabelQueue | undefined;
    if (client === undefined || observersByClient.has(client)) continue;
    observersByClient.set(client, observer);
    client.use({
      name: "relayMonitor",
      event(event): void {
        if ("table" in event && observersByClient.get(client) === observer) observer(event);
      },
    });
  }
}
