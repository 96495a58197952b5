/**
 * Rule 3: a worker's memory is bounded. All messages that wait without a handler slot share one
 * limit on their body bytes. While job results cannot be stored, only a few new handlers start.
 *
 * @module
 */

import type { DeliveryRecord } from "../broker.ts";
import type { Rule, World } from "../world.ts";

const MIB = 2 ** 20;
export const MAX_WAITING_BYTES: number = 64 * MIB;
const MAX_PREFETCH_BYTES = 8 * MIB;
/** What a fair worker buffers in a _sweep_ (moving a backlog to its store), plus one receive. */
const MAX_SWEPT_BYTES = 20 * MIB;

/** Maximum finished jobs per slot whose result is not stored. About three are expected. */
const MAX_UNSTORED_PER_SLOT = 4;

export class Memory implements Rule {
  readonly #world: World;
  /** The jobs whose handler returned while the companion store was not accepting writes. */
  readonly #unstoredJobs: Set<DeliveryRecord> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  delivered({ client, work }: DeliveryRecord): void {
    if (work.bytes === 0) return;
    const { settings: { concurrency, batchSize, options } } = this.#world;
    // A sweep estimates body sizes from recent messages. If sizes are mixed, it may therefore
    // receive a whole batch of large bodies, so the bound does not apply.
    if (this.#world.isFair && this.#world.works.some(({ bytes }) => bytes === 0)) return;
    // Each queue has its own bounds, also in `priority`.
    const held = [...client.held.values()].filter((taken) => taken.work.queue === work.queue);
    const heldBytes = held.reduce((sum, taken) => sum + taken.work.bytes, 0);
    const slotBytes = concurrency * batchSize * work.bytes;
    const windowBytes = Math.max(
      slotBytes + MAX_PREFETCH_BYTES,
      (options.prefetch ?? 0) * work.bytes,
    );
    // At the bound, each slot's previous messages may still be settling. A full queue refuses the
    // copies that requeue messages, so a whole prefetch window may then stay in the worker.
    const settlingBytes = this.#world.broker.full ? windowBytes : slotBytes;
    const sweptBytes = client.isFair ? MAX_SWEPT_BYTES + work.bytes : 0;
    if (heldBytes <= MAX_WAITING_BYTES + windowBytes + settlingBytes + sweptBytes) return;
    this.#world.reportViolation(
      "3 waiting bodies are bounded",
      `${client.name} has ${heldBytes / MIB} MiB`,
    );
  }

  handlerReturned(taken: DeliveryRecord): void {
    const { stores, settings } = this.#world;
    const how = stores.outageOf("companion")?.how;
    if (!taken.work.isJob || how === undefined || how === "slow") return;
    this.#unstoredJobs.add(taken);
    const { held, name } = taken.client;
    const unstoredCount = [...held.values()].filter((job) => this.#unstoredJobs.has(job)).length;
    if (unstoredCount <= MAX_UNSTORED_PER_SLOT * settings.concurrency) return;
    this.#world.reportViolation("3 few results are unstored", `${name} has ${unstoredCount}`);
  }
}
