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

/** Merges in the options from the URL's query. Explicit options win, and an unknown key throws. */
export function withOptionsOfUrl(options: ArtemisOptions): ArtemisOptions {
  return withUrlKeys(options, QUERY_KEYS, []);
}
