/**
 * Warns about published messages that lose their headers, or whose attempts cannot be counted.
 *
 * @module
 */

import { countFaultOf, type Outgoing, type TransportContext } from "@bq/core/transport";
import { hasHeaders, type PublishCommand, type PublishLayout } from "../layouts/layout.ts";
import { endsInAttempts } from "../message.ts";

/** The warnings of one transport. None of them fails a publish. */
export class PublishWarnings {
  readonly #layout: PublishLayout;
  readonly #context: TransportContext;
  readonly #queuesWarnedOfUncountable: Set<string> = new Set();
  #hasWarnedOfHeaders = false;

  constructor(layout: PublishLayout, context: TransportContext) {
    this.#layout = layout;
    this.#context = context;
  }

  /** Checks the messages of a publish call, before they are batched. */
  checkMessages(queue: string, messages: readonly Outgoing[]): void {
    // Headers that cannot be stored do not fail the publish. Contract: R5.
    if (
      !this.#layout.capabilities.headers && !this.#hasWarnedOfHeaders && messages.some(hasHeaders)
    ) {
      this.#warnOfDroppedHeaders(queue, "because the zset layout never stores headers");
    }
    // "poison" means that a worker cannot run a body without `attempts`.
    if (this.#layout.policy.missingAttempts === "poison") {
      for (const message of messages) this.#warnOfUncountable(queue, message);
    }
  }

  /** Checks a command that is about to be sent. */
  checkCommand(queue: string, command: PublishCommand): void {
    if (command.dropsHeaders) {
      // `legacy` stores headers by wrapping them and the body in one value, a _frame_.
      this.#warnOfDroppedHeaders(
        queue,
        "because the body is not UTF-8, and the legacy layout stores headers " +
          "only with a text body",
      );
    }
  }

  #warnOfDroppedHeaders(queue: string, reason: string): void {
    if (this.#hasWarnedOfHeaders) return;
    this.#hasWarnedOfHeaders = true;
    const message = `the headers of a message published to '${queue}' were dropped ${reason}`;
    this.#context.emit({ type: "warning", code: "headersDropped", message });
  }

  /**
   * On `zset`, a worker's script increments `attempts` inside the JSON body. Warns, once per queue,
   * about an _uncountable_ body: one that the script cannot update.
   */
  #warnOfUncountable(queue: string, { body }: Outgoing): void {
    // A body that ends in `,"attempts":N}`, as this library's do, is accepted without parsing it.
    if (endsInAttempts(body) || this.#queuesWarnedOfUncountable.has(queue)) return;
    const fault = countFaultOf(body, queue);
    if (fault === undefined) return;
    this.#queuesWarnedOfUncountable.add(queue);
    const message =
      `a message published to '${queue}' ${fault.problem}, so workers cannot count its ` +
      "attempts. A Laravel worker can silently lose such a message, and this library's " +
      `workers dead-letter it. Send valid JSON with "attempts":0`;
    this.#context.emit({ type: "warning", code: "uncountable", message });
  }
}
