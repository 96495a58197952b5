/**
 * The companion: a store alongside the broker. It keeps messages that are delayed for any length of
 * time, the workers' status reports, and the pauses that operators set.
 *
 * @example A reminder that can be cancelled
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { memoryCompanion } from "@bq/core/companion";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { companion: memoryCompanion() });
 * const id = await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, {
 *   delayMs: 86_400_000,
 *   cancelable: true,
 * });
 * assert.equal(await bq.cancel(id), true);
 * await bq.close();
 * ```
 *
 * @module
 */

export type { Companion } from "../../runtime/api/options.ts";
export {
  type CompanionAdmin,
  companionAdmin,
  type Pause,
  type RunTimersOptions,
  type WaitingTimer,
} from "./admin.ts";
export { type CompanionOptions, defineCompanion, memoryCompanion } from "./companion.ts";
export { MemoryCompanionStore } from "./store/memory_store.ts";
export { companionRateStore } from "./store/rate_store.ts";
export { stepByScript } from "../rate_limit/script.ts";
export type { Schedule } from "./ticks/record.ts";
export { processName } from "./workers/process_name.ts";
export { type ClientKind, isPlainClient } from "../../internal/util/plain_client.ts";
export {
  type SqlCompanion,
  sqlCompanion,
  sqlCompanionDdl,
  type SqlCompanionOptions,
  type SqlCompanionTables,
} from "./sql_companion.ts";
export type {
  RecentWork,
  ReleasedUrn,
  RunningMessage,
  UrnWork,
  WorkerQueue,
  WorkerRow,
} from "./workers/worker_row.ts";
export {
  type ClaimedTimers,
  type CompanionStore,
  type CounterChange,
  KEPT_MS,
  type MinuteCount,
  type ReplacementResult,
  type SendingSwap,
  type SentMessage,
  type StoredPause,
  type StoredTimer,
  type StoreSender,
  type StoreWarning,
  type TimerClaim,
  type TimerCount,
  type TimerReplacement,
  type TimerSwap,
  type TimerVersion,
  type WorkerReport,
} from "./store/store.ts";
