/**
 * Reads transport options from the query string of a URL, as in `artemis://host?scheduler=false`.
 *
 * @module
 */

import { type UrlKeys, urlSwitch, withUrlKeys } from "@bq/core/transport";
import type { ArtemisOptions } from "../options.ts";

const QUERY_KEYS: UrlKeys<ArtemisOptions> = {
  scheduler: (value) => ({ scheduler: urlSwitch("scheduler", value) }),
};

/** Merges the options in the query of `options.url` into `options`. Explicit options win. */
export function withOptionsOfUrl(options: ArtemisOptions): ArtemisOptions {
  return withUrlKeys(options, QUERY_KEYS, []);
}
