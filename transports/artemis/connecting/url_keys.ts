/**
 * The options that a URL can name.
 *
 * @module
 */

import { type UrlKeys, urlSwitch, withUrlKeys } from "@bq/core/transport";
import type { ArtemisOptions } from "../options.ts";

const KEYS: UrlKeys<ArtemisOptions> = {
  scheduler: (value) => ({ scheduler: urlSwitch("scheduler", value) }),
};

/** Returns the options, with those that their URL names. */
export function withOptionsOfUrl(given: ArtemisOptions): ArtemisOptions {
  return withUrlKeys(given, KEYS, []);
}
