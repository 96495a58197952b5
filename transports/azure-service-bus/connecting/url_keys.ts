/**
 * The options that a URL can name.
 *
 * @module
 */

import { cleanUrl, readSwitch, withUrlKeys } from "@bq/core/transport";
import type { ServiceBusOptions } from "../options.ts";

function sessions(value: string): ServiceBusOptions {
  return { sessions: readSwitch(value) ?? value.split(",") };
}

/** Returns the options, with those that their URL names. */
export function withOptionsOfUrl(given: ServiceBusOptions): ServiceBusOptions {
  const { url } = Object(given) as ServiceBusOptions;
  if (typeof url !== "string" || !/(^|;|["'])\s*endpoint=/i.test(url)) {
    return withUrlKeys(given, { sessions }, []);
  }
  const value = /(?:^|;)\s*sessions=([^;]*)/i.exec(cleanUrl("url", url))?.[1];
  return value === undefined || given.sessions !== undefined
    ? given
    : { ...given, ...sessions(value.trim()) };
}
