/**
 * Lets `monitor` find an outbox relay's client without importing the outbox.
 *
 * @module
 */

/** The `BabelQueue` through which each `OutboxRelay` publishes and emits its events. */
export const clientsByRelay: WeakMap<object, object> = /* @__PURE__ */ new WeakMap();
