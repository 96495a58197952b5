/**
 * The public function that adapts a user's own kafkajs client. It is separate from `client.ts` so
 * that the package's public types do not depend on Node's types.
 *
 * @module
 */

import type { KafkaClient } from "../../client.ts";
import { Kafkajs } from "./client.ts";
import type { KafkajsLike } from "./types.ts";

/** Options of {@linkcode kafkajsClient}. */
export interface KafkajsOptions {
  /**
   * Uses an idempotent producer, so that the broker drops a batch that is sent twice.
   *
   * @default {true}
   */
  readonly idempotent?: boolean;
}

/**
 * Adapts your own kafkajs `Kafka` instance for the transport, which closes the producers and
 * consumers that it creates from the instance. A header without a value is written with an empty
 * value, because kafkajs cannot write a null header.
 *
 * @param kafka The result of `new Kafka(config)`.
 * @param options Options for the producers that the transport creates.
 * @returns The value to pass as the transport's `client` option.
 */
export function kafkajsClient(kafka: KafkajsLike, options: KafkajsOptions = {}): KafkaClient {
  return new Kafkajs(kafka, options.idempotent ?? true);
}
