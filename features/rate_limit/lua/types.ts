/**
 * The type of the generated scripts in `scripts.ts`.
 *
 * @module
 */

/** A Lua script, as `deno task lua` generates it. */
export interface Script {
  readonly name: string;
  /** The SHA-1 of `source`, for `EVALSHA`. */
  readonly sha: string;
  readonly source: string;
}
