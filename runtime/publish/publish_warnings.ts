/**
 * Warns of publishes that are valid, but probably do not do what the caller intended. A client
 * emits each warning only once.
 *
 * @module
 */

import { type PortabilityFaultListener, warnOnceEach } from "../../core/portable.ts";
import type { Outgoing, Transport } from "../../transports/kit/transport.ts";
import type { EventHub } from "../api/events.ts";

interface WarningEnvironment {
  readonly transport: Transport;
  readonly hub: EventHub;
}

/** Emits the warnings of one `Publisher`, and remembers which it has emitted. */
export class PublishWarnings {
  readonly #env: WarningEnvironment;
  /** Warns of valid JSON that another SDK cannot read. */
  readonly warnNotPortable: PortabilityFaultListener = warnOnceEach((message) =>
    this.#env.hub.emit({ level: "warn", type: "warning", code: "notPortable", message })
  );
  #hasWarnedOfDroppedKey = false;

  constructor(env: WarningEnvironment) {
    this.#env = env;
  }

  /**
   * Warns once that the transport drops keys. Only newly encoded (`canonical`) messages count,
   * because the key of an outbox row has already served to order the rows.
   */
  warnOfDroppedKey(queue: string, messages: readonly Outgoing[]): void {
    if (this.#hasWarnedOfDroppedKey || !messages.some(({ key, canonical }) => key && canonical)) {
      return;
    }
    this.#hasWarnedOfDroppedKey = true;
    const message =
      `dropped the key of a message to '${queue}', because '${this.#env.transport.name}' does ` +
      "not support keys. If a worker needs the key, set its `concurrency.key` to a function that " +
      "reads the key from the message's data";
    this.#env.hub.emit({ level: "warn", type: "warning", code: "keyDropped", message });
  }
}
