/**
 * Loads kafkajs.
 *
 * @module
 */

import { importClient } from "@bq/core/transport";

/** Loads the package. Only its default export has every member on every platform. */
export async function loadKafkajs(): Promise<typeof import("kafkajs")> {
  return (await importClient("kafkajs", () => import("kafkajs"), "2.2")).default;
}
