/**
 * Rule 13: the handler calls of all workers together never exceed a shared cap. A batch counts once
 * in the total, and once for each of its tenants. An aborted handler counts until it returns.
 *
 * The only exception is a worker that is cut off from the companion for so long that the others
 * take it for dead. The calls that it began on its old permits then no longer count. A cap may also
 * be exceeded if a handler hangs for a minute after its abort, or if the store loses data, but the
 * simulation has no such case. `progress.ts` checks that free permits are used.
 *
 * @module
 */

import type { Client } from "../client.ts";
import type { Tenant } from "../work.ts";
import type { HandlerCall, Rule, World } from "../world.ts";

/** A worker is taken for dead this long after its last renewal, as its messages have no lease. */
const EXPIRY_MS = 90_000;
/** A worker renews every 3 s, at the next of its reads, which are up to a second apart. */
const MAX_RENEWAL_GAP_MS = 4_000;
/** A worker starts nothing on permits that it last renewed this long ago. */
const USABLE_FOR_MS = 10_000;

export class Caps implements Rule {
  readonly #world: World;

  constructor(world: World) {
    this.#world = world;
  }

  callBegins(client: Client, { tenants }: HandlerCall): void {
    if (client.shared === undefined) return;
    const calls = this.#world.workers.flatMap((worker) =>
      [...worker.calls].filter((call) => !this.#mayHaveExpired(worker, call))
    );
    this.#check("max", "all tenants", calls.length);
    for (const tenant of tenants) this.#check("perKey", tenant, countCalls(calls, tenant));
  }

  #check(option: "max" | "perKey", subject: string, count: number): void {
    // In a deploy, an old worker may use its higher cap until it has seen the lower one.
    const cap = Math.max(...capsOf(this.#world, option));
    if (count === cap) this.#world.log.seen.add(`cap ${option} reached`);
    if (count <= cap) return;
    this.#world.reportViolation("13 a shared cap holds", `${subject}: ${count} calls of ${cap}`);
  }

  #mayHaveExpired(worker: Client, { beganAtMs }: HandlerCall): boolean {
    const { stores, time: { nowMs } } = this.#world;
    return stores.outages.some(({ client, fromMs, untilMs }) =>
      client === worker && beganAtMs < fromMs + USABLE_FOR_MS &&
      Math.min(nowMs, untilMs) - fromMs >= EXPIRY_MS - MAX_RENEWAL_GAP_MS
    );
  }
}

/** Returns the tenants that can start no handler now, because handlers fill a shared cap. */
export function tenantsAtCap(world: World): Tenant[] {
  if (!world.has("shared cap")) return [];
  const calls = world.workers.flatMap((worker) => [...worker.calls]);
  // While workers disagree on a cap, the lowest applies.
  return [...world.tenants].filter((tenant) =>
    calls.length >= Math.min(...capsOf(world, "max")) ||
    countCalls(calls, tenant) >= Math.min(...capsOf(world, "perKey"))
  );
}

/** Returns the cap of each living worker. */
function capsOf({ workers }: World, option: "max" | "perKey"): number[] {
  return workers.filter(({ isAlive }) => isAlive).map(({ shared }) => shared?.[option] ?? Infinity);
}

function countCalls(calls: readonly HandlerCall[], tenant: Tenant): number {
  return calls.filter(({ tenants }) => tenants.has(tenant)).length;
}
