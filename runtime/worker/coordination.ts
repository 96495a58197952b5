/**
 * Connects a running worker to what it shares with other workers:
 *
 * - The _companion_, an optional store for timers, pauses and worker status.
 * - The _permits_ that a message needs before it starts. Under `concurrency.shared` they come from
 *   the companion. Otherwise only the queues in the option `priority` share them, within this
 *   process.
 *
 * To disconnect, await `closeLocalPermits` if the permits are local. Then, if there is a companion,
 * await `joined` and `leaveCompanion`.
 *
 * @module
 */

import type { PermitHolder } from "../delivery/permit_holder.ts";
import type { Situation } from "./situation.ts";
import type { CompanionWorker } from "../delivery/worker_link.ts";

export class Coordination {
  /** Resolves when the worker has joined the companion, or that has failed to load. */
  readonly joined: Promise<void> | undefined;
  readonly #situation: Situation;
  readonly #view: CompanionWorker;

  /** Opens the local permits, and joins the companion as soon as it has loaded. */
  constructor(situation: Situation, view: CompanionWorker) {
    const { env, manager: { backlog: { permits } }, seat } = situation;
    const { shared } = env.flow;
    this.#situation = situation;
    this.#view = view;
    if (permits && !shared) permits.holder = seat!.openPermits();
    // If the companion fails to load, subscribing fails too and reports the error.
    this.joined = env.companion?.ready.then((link) => {
      link.join(view);
      if (!permits || !shared) return;
      const create = (onChange: () => void): PermitHolder => permits.createHolder(link, onChange);
      permits.holder = seat?.openPermits(create) ?? create(() => env.wake());
    }, () => {});
  }

  /** True if the permits come from the companion. `leaveCompanion` then closes them. */
  get hasSharedPermits(): boolean {
    return Boolean(this.#situation.env.flow.shared);
  }

  /** Call this only if `hasSharedPermits` is false. */
  closeLocalPermits(): Promise<void> | undefined {
    return this.#situation.manager.backlog.permits?.holder?.close();
  }

  leaveCompanion(): Promise<void> | undefined {
    const { env: { clock, companion, flow }, manager, stop } = this.#situation;
    const leftMs = (stop.plan?.endsAtMs ?? Infinity) - clock.elapsed();
    return companion?.link?.leave(
      this.#view,
      leftMs,
      flow.shared && manager.backlog.permits!.holder?.close(),
    );
  }
}
