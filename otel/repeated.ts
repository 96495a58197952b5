/**
 * Finds two `otel` plugins of a client that record the same things in the same place. A pair for
 * two back ends works, and so does one for two versions of the contract.
 *
 * @module
 */

import { ownMiddleware } from "../runtime/api/plugin.ts";
import type { ReportHarm, Watcher } from "../runtime/api/repeated_plugins.ts";

/** What one plugin records, and where. */
export interface OtelSetup {
  /** Differs between the versions of the contract. */
  readonly schemaUrl: string | undefined;
  /** Its tracer and its meter, or the providers of them. A provider may be registered late. */
  targets(): readonly (object | undefined)[];
}

/** Watches for a publish or a handler that is recorded twice. */
export function watchRepeat(
  own: OtelSetup,
  earlier: readonly OtelSetup[],
  report: ReportHarm,
): Watcher {
  const alike = earlier.filter(({ schemaUrl }) => schemaUrl === own.schemaUrl);
  const watched = <T>(next: () => T): T => {
    const theirs = alike.flatMap((other) => other.targets());
    if (own.targets().some((target) => target !== undefined && theirs.includes(target))) {
      report("each message is traced or counted twice");
    }
    return next();
  };
  return {
    publish: (_message, next) => watched(next),
    handle: ownMiddleware((_ctx, next) => watched(next)),
  };
}
