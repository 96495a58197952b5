/**
 * The memory transport, which keeps its queues in this process and needs no broker.
 *
 * @module
 */

export type { MemoryOptions } from "./options.ts";
export { memory, type MemoryTransport } from "./transport.ts";
export { MemoryStore } from "./store.ts";
