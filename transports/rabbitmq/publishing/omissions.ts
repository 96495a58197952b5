/**
 * Warns of the headers of a publish that RabbitMQ cannot carry.
 *
 * @module
 */

import { HEADER_ROUTED_TO, type Outgoing, type TransportContext } from "@bq/core/transport";
import { isForeign } from "../message.ts";

/** Warns once of reserved headers. */
export class Omissions {
  readonly #context: TransportContext;
  #warned = false;

  constructor(context: TransportContext) {
    this.#context = context;
  }

  /** Looks at a message that is about to be published. */
  check(queue: string, { headers, timer }: Outgoing): void {
    if (this.#warned || headers === undefined) return;
    const isKept = (name: string): boolean =>
      isForeign(name) || (name === HEADER_ROUTED_TO && timer !== undefined);
    const reserved = Object.keys(headers).filter((name) => !isKept(name));
    if (reserved.length === 0) return;
    this.#warned = true;
    const message = `a message for '${queue}' is published without these headers, whose names ` +
      `are reserved by the broker or the contract: ${reserved.join(", ")}`;
    this.#context.emit({ type: "warning", code: "headersDropped", message });
  }
}
