/**
 * The public names of the skeleton transport.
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
