/**
 * Protects handlers from forged replay markers. The marker is a header that makes `ctx.effect` skip
 * side effects, and any producer can set it. Workers verify it with `replayGuard`, and gateways
 * remove it with `stripReplay`.
 *
 * @module
 */

import { HEADER_REPLAY_BYPASS } from "../../core/headers.ts";
import type { Plugin } from "../../runtime/api/plugin.ts";
import { checkOptions, oneOf } from "../../internal/util/option_checks.ts";
import { MarkerKeys, type ReplayKeys } from "./marker.ts";

/** Options of {@linkcode replayGuard}. */
export interface ReplayGuardOptions {
  /**
   * - `require`: only a verified marker skips effects.
   * - `warn`: every marker skips effects, and the worker reports markers that fail verification.
   * - `off`: the guard neither verifies nor reports markers.
   *
   * @default {"require"}
   */
  readonly policy?: "off" | "warn" | "require";
  /**
   * Every key that may have signed a marker. Required unless `policy` is `off`.
   *
   * @default {undefined}
   */
  readonly keys?: ReplayKeys;
}

/**
 * Creates a plugin that verifies replay markers before any other plugin or handler sees the
 * message. The worker emits `replayVerified` or `replayUnverified` for each marked delivery.
 *
 * @param options The policy for unverified markers, and the keys to verify with.
 * @returns A plugin to pass to `bq.use`.
 * @throws {BabelQueueError} `invalid_option` for an unknown policy, or a missing or short key.
 *
 * @example An unsigned marker does not suppress the mail
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { replayGuard } from "@bq/core/redrive";
 * import assert from "node:assert/strict";
 *
 * const keys = { k1: crypto.getRandomValues(new Uint8Array(32)) };
 * const bq = new BabelQueue(memory());
 * bq.use(replayGuard({ policy: "require", keys }));
 * let mails = 0;
 * bq.handle("urn:babel:mail:send", (_, ctx) => ctx.effect(() => mails++));
 * await bq.publish("urn:babel:mail:send", {}, { headers: { "bq-replay-bypass": "1" } });
 * await bq.consume({ waitMs: 0 });
 * assert.equal(mails, 1);
 * await bq.close();
 * ```
 */
// A plain marker is not authenticated, and signing is opt-in. Contract: C203, C204.
export function replayGuard(options: ReplayGuardOptions): Plugin {
  const name = "replayGuard";
  // `MarkerKeys` validates `keys`, because an ordinary option error would print the secret.
  const checks = { policy: oneOf("off", "warn", "require"), keys: () => {} };
  const { policy = "require", keys } = checkOptions(options, checks);
  // The `replay` hook returns true to honor the marker, that is, to skip the handler's effects.
  if (policy === "off") return { name, replay: () => true };
  const keyRing = new MarkerKeys(keys, "verify");
  return {
    name,
    async replay(ctx, client) {
      const { queue, urn, messageId, attempt } = ctx;
      const subject = { queue, urn, messageId, attempt };
      const signedFields = { messageId, traceId: ctx.traceIdIsNew ? "" : ctx.traceId, queue };
      const marker = ctx.headers[HEADER_REPLAY_BYPASS]!;
      const verdict = await keyRing.verify(marker, client.clock.now(), signedFields);
      if ("keyId" in verdict) {
        client.emit({ level: "info", type: "replayVerified", ...verdict, ...subject });
        return true;
      }
      const effects = policy === "require" ? "run" : "skipped";
      client.emit({ level: "warn", type: "replayUnverified", ...verdict, effects, ...subject });
      return effects === "skipped";
    },
  };
}

/**
 * Returns a copy of the headers without the replay marker. Use it in a gateway that publishes
 * untrusted input. It ignores case, and also removes `bq_replay_bypass`, the name on Artemis.
 *
 * @param headers An object, or pairs such as the `Headers` of a request.
 * @returns A plain object with all other headers.
 *
 * @example Forward the headers of a request
 * ```ts
 * import { stripReplay } from "@bq/core/redrive";
 * import assert from "node:assert/strict";
 *
 * const incoming = new Headers({ "BQ-Replay-Bypass": "1", tenant: "7" });
 * assert.deepEqual(stripReplay(incoming), { tenant: "7" });
 * ```
 */
// The marker must be removed at trust boundaries, in both spellings. Contract: C203, G9.
export function stripReplay<Value = string>(
  headers: Iterable<readonly [string, Value]> | Readonly<Record<string, Value>> | null | undefined,
): Record<string, Value> {
  if (headers === null || headers === undefined) return {};
  const entries = Symbol.iterator in headers ? [...headers] : Object.entries(headers);
  return Object.fromEntries(
    entries.filter(([name]) => name.toLowerCase().replaceAll("_", "-") !== HEADER_REPLAY_BYPASS),
  );
}
