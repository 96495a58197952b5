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
 * Adapts a `Kafka` of `kafkajs`. The transport closes the producers and consumers that it creates
 * from it. A header without a value is written with an empty value, because kafkajs cannot write a
 * null header.
 *
 * @param kafka The `Kafka`.
 * @param options Options of its producer.
 * @returns The value for the option `client`.
 */
export function kafkajsClient(kafka: KafkajsLike, options: KafkajsOptions = {}): KafkaClient {
  return new Kafkajs(kafka, options.idempotent ?? true);
}
