/**
 * The options that a URL can name.
 *
 * @module
 */

import { cleanUrl, readSwitch, withUrlKeys } from "@bq/core/transport";
import type { NamespaceOptions } from "../options.ts";

function sessions(value: string): Pick<NamespaceOptions, "sessions"> {
  return { sessions: readSwitch(value) ?? value.split(",").map((name) => name.trim()) };
}

/** Returns the options, with those that their URL names. */
export function withOptionsOfUrl<Options extends NamespaceOptions>(given: Options): Options {
  const { url } = Object(given) as NamespaceOptions;
  if (typeof url !== "string" || !/(^|;|["'])\s*endpoint=/i.test(url)) {
    return withUrlKeys<NamespaceOptions>(given, { sessions }, []) as Options;
  }
  const value = /(?:^|;)\s*sessions=([^;]*)/i.exec(cleanUrl("url", url))?.[1]?.trim();
  return !value || given.sessions !== undefined ? given : { ...given, ...sessions(value) };
}
