/**
 * The embedded transport: queues in this process.
 *
 * @module
 */

export type { MemoryOptions } from "./options.ts";
export { memory, type MemoryTransport } from "./transport.ts";
export { MemoryStore } from "./store.ts";
export { memoryPolicy } from "./policy.ts";
