/**
 * Rule 3: the bodies that wait without a slot stay within one bound in bytes. While results cannot be stored, few
 * new handlers start.
 *
 * @module
 */

import type { Taken } from "../broker.ts";
import type { Rule, World } from "../world.ts";

const MIB = 2 ** 20;
export const MAX_WAITING_BYTES: number = 64 * MIB;
const MAX_PREFETCH_BYTES = 8 * MIB;
/** What a sweep holds, and one further receive. */
const MAX_SWEPT_BYTES = 20 * MIB;

/** For each slot, so many jobs may be finished and unstored: about three. */
const MAX_UNSTORED = 4;

export class Memory implements Rule {
  readonly #world: World;
  /** The jobs that have returned while the companion took no writes. */
  readonly #unstored: Set<Taken> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  delivered({ client, work }: Taken): void {
    if (work.bytes === 0) return;
    const { settings: { concurrency, batchSize, options } } = this.#world;
    // A sweep takes the size of recent bodies for that of the next ones, and so gets a whole batch of larger ones.
    if (this.#world.isFair && this.#world.works.some(({ bytes }) => bytes === 0)) return;
    const bytes = [...client.held.values()].reduce((sum, one) => sum + one.work.bytes, 0);
    const inSlots = concurrency * batchSize * work.bytes;
    const window = Math.max(inSlots + MAX_PREFETCH_BYTES, (options.prefetch ?? 0) * work.bytes);
    // A further window of settles may be under way when the bound is reached. A full queue refuses them all.
    const refused = this.#world.broker.full ? window : inSlots;
    const swept = client.isFair ? MAX_SWEPT_BYTES + work.bytes : 0;
    if (bytes <= MAX_WAITING_BYTES + window + refused + swept) return;
    this.#world.broken("3 waiting bodies are bounded", `${client.name} has ${bytes / MIB} MiB`);
  }

  handlerReturned(taken: Taken): void {
    const { stores, settings } = this.#world;
    const how = stores.outageOf("companion")?.how;
    if (!taken.work.isJob || how === undefined || how === "slow") return;
    this.#unstored.add(taken);
    const { held, name } = taken.client;
    const count = [...held.values()].filter((one) => this.#unstored.has(one)).length;
    if (count <= MAX_UNSTORED * settings.concurrency) return;
    this.#world.broken("3 few results are unstored", `${name} has ${count}`);
  }
}
