/**
 * The version of the command.
 *
 * @module
 */

/** The version in `deno.json`, which all packages share. */
export const VERSION = "0.12.0";
