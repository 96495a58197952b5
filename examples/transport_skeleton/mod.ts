/**
 * A minimal but complete transport, to copy when you add a broker. This file lists its public API.
 *
 * @module
 */

export type {
  SkeletonClient,
  SkeletonMessage,
  SkeletonReceived,
  SkeletonSession,
} from "./client.ts";
export { skeletonPolicy } from "./policy.ts";
export { skeleton, type SkeletonOptions } from "./transport.ts";
