/**
 * Cleans up after a job's message goes through an ordinary publish. By then the store has the job's
 * record, and perhaps a _fallback_: a copy of the message that workers send if the publisher dies.
 *
 * @module
 */

import { codeOf } from "../../core/thrown.ts";
import type { StoredTimer, TimerVersion } from "../companion/store/store.ts";
import type { DirectSends } from "./direct_sends.ts";

/** The cleanup of one publish call. It removes nothing unless `begin` was called. */
export class PendingSend {
  readonly #directSends: DirectSends;
  #stored: { recordRef: TimerVersion; fallbacks: readonly StoredTimer[] } | undefined;
  /** Makes a closing client wait for the cleanup. Resolves with false if the fallback stays. */
  #cleanup: PromiseWithResolvers<boolean> | undefined;

  constructor(directSends: DirectSends) {
    this.#directSends = directSends;
  }

  /** Notes what was stored for the message that is about to be sent. */
  begin(recordRef: TimerVersion, fallbacks: readonly StoredTimer[]): void {
    this.#stored = { recordRef, fallbacks };
    if (fallbacks.length === 0) return;
    this.#cleanup ??= Promise.withResolvers();
    this.#directSends.pendingFallbacks.track(this.#cleanup.promise);
  }

  /** Removes the fallback, because the broker has the message. Returns undefined if there is none. */
  confirm(): Promise<void> | undefined {
    const fallbacks = this.#stored?.fallbacks;
    return fallbacks?.length ? this.#directSends.remove(fallbacks) : undefined;
  }

  /** Removes the job. Returns undefined if none was stored, or the broker may have its message. */
  fail(error: unknown): Promise<void> | undefined {
    if (this.#stored === undefined || codeOf(error) === "publish_uncertain") {
      this.#cleanup?.resolve(false);
      return undefined;
    }
    return this.#directSends.remove([this.#stored.recordRef, ...this.#stored.fallbacks]);
  }

  /** Lets a closing client continue. Call it once `confirm` or `fail` has finished. */
  end(): void {
    this.#cleanup?.resolve(true);
  }
}
