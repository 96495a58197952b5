/**
 * Warns when a client has two `otel` plugins that record the same spans or metrics to the same
 * place. Two plugins are fine if they export to different backends, or use different versions of
 * the BabelQueue contract.
 *
 * @module
 */

import { markBuiltInMiddleware } from "../runtime/api/plugin.ts";
import type { ReportHarm, Watcher } from "../runtime/api/repeated_plugins.ts";

/** What one plugin records and where, for comparison with the client's other `otel` plugins. */
export interface OtelSetup {
  /** Identifies the contract version, because each version has a different value. */
  readonly schemaUrl: string | undefined;
  /** Returns the tracer and meter, or their providers, which may be registered at any time. */
  targets(): readonly (object | undefined)[];
}

/** Returns hooks that call `report` when a publish or a handler is about to be recorded twice. */
export function watchRepeat(
  setup: OtelSetup,
  earlierSetups: readonly OtelSetup[],
  report: ReportHarm,
): Watcher {
  const sameContractSetups = earlierSetups.filter(({ schemaUrl }) => schemaUrl === setup.schemaUrl);
  const checkAndContinue = <T>(next: () => T): T => {
    const earlierTargets = sameContractSetups.flatMap((other) => other.targets());
    if (
      setup.targets().some((target) => target !== undefined && earlierTargets.includes(target))
    ) {
      report("each message is traced or counted twice");
    }
    return next();
  };
  return {
    publish: (_message, next) => checkAndContinue(next),
    handle: markBuiltInMiddleware((_ctx, next) => checkAndContinue(next)),
  };
}
