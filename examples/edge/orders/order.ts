/**
 * The names that the edge function and the worker share.
 *
 * @module
 */

export const QUEUE = "orders";
export const PACK = "urn:babel:orders:pack";

export type Order = { quantity: number };
