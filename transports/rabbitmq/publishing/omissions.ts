/**
 * Warns when a publish sets headers that are dropped because RabbitMQ or the wire contract reserves
 * their names.
 *
 * @module
 */

import { HEADER_ROUTED_TO, type Outgoing, type TransportContext } from "@bq/core/transport";
import { isForeignHeader } from "../message.ts";

/** Emits the `headersDropped` warning, at most once per transport. */
export class ReservedHeaderWarning {
  readonly #context: TransportContext;
  #hasWarned = false;

  constructor(context: TransportContext) {
    this.#context = context;
  }

  check(queue: string, { headers, timer }: Outgoing): void {
    if (this.#hasWarned || headers === undefined) return;
    // `isForeignHeader` means that the name is not reserved. A delayed message that is released from a
    // separate store (it has a `timer`) also keeps the reserved header `bq-routed-to`.
    const isKept = (name: string): boolean =>
      isForeignHeader(name) || (name === HEADER_ROUTED_TO && timer !== undefined);
    const droppedNames = Object.keys(headers).filter((name) => !isKept(name));
    if (droppedNames.length === 0) return;
    this.#hasWarned = true;
    const message =
      `these headers were dropped from a message for '${queue}', because the broker ` +
      `or the BabelQueue wire contract reserves their names: ${droppedNames.join(", ")}`;
    this.#context.emit({ type: "warning", code: "headersDropped", message });
  }
}
