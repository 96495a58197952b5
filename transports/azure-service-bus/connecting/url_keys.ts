/**
 * Reads `sessions`, the only transport option that a Service Bus URL or connection string can set.
 *
 * @module
 */

import { cleanUrl, readSwitch, withUrlKeys } from "@bq/core/transport";
import type { NamespaceOptions } from "../options.ts";

/** Parses a boolean such as `true` or `off`, or else a comma-separated list of names. */
function parseSessions(value: string): Pick<NamespaceOptions, "sessions"> {
  return { sessions: readSwitch(value) ?? value.split(",").map((name) => name.trim()) };
}

/** Merges the setting from `options.url` into the options. An explicit `sessions` option wins. */
export function withOptionsOfUrl<Options extends NamespaceOptions>(options: Options): Options {
  const { url } = Object(options) as NamespaceOptions;
  // Only a connection string has an `Endpoint=` field. A plain URL has the setting in its query.
  if (typeof url !== "string" || !/(^|;|["'])\s*endpoint=/i.test(url)) {
    // The empty list allows no other query key.
    return withUrlKeys<NamespaceOptions>(options, { sessions: parseSessions }, []) as Options;
  }
  const sessionsField = /(?:^|;)\s*sessions=([^;]*)/i.exec(cleanUrl("url", url))?.[1]?.trim();
  return !sessionsField || options.sessions !== undefined
    ? options
    : { ...options, ...parseSessions(sessionsField) };
}
