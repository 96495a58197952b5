/**
 * The version of the CLI. The release tool updates this file.
 *
 * @module
 */

/** The version in `deno.json`, which all packages share. */
export const VERSION = "0.22.0";
