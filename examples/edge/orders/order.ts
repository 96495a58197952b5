/**
 * The queue name, message type and payload type that `edge.ts` and `worker.ts` share.
 *
 * @module
 */

export const QUEUE = "orders";
export const PACK = "urn:babel:orders:pack";

export type Order = { quantity: number };
