/**
 * Makes WebCrypto calls that started together also finish together. A platform may deliver each
 * result in a separate event-loop turn, and each message would then go to the broker alone instead
 * of in a batch. The `gdpr` rows of bench/plugins/plugins.bench.ts measure the effect.
 *
 * @module
 */

import { isWorkerd } from "../internal/util/workerd.ts";

/**
 * Maximum number of calls that settle without a pause. If all did, their messages would leave in
 * one batch, and the process would be idle while that batch travels.
 */
const MAX_GROUP_SIZE = 50;

/**
 * The length of the pause between two groups. A group reaches its Redis command in about 8
 * microtasks, and the rest is a margin.
 *
 * The pause is not a turn of the event loop, because that needs a timer or a `MessageChannel`,
 * which hosts and test runners fake, stub or forbid. In a busy worker, each turn would also wait
 * for other handlers.
 */
const PAUSE_MICROTASKS = 100;

/**
 * Groups concurrent calls into _waves_. A wave accepts new calls only until one of its calls
 * finishes, so that a stream of later calls cannot delay it forever.
 */
export class Waves {
  /** The wave that new calls join. `ends` has one callback per finished call, to settle it. */
  #openWave: { running: number; readonly ends: (() => void)[] } | undefined;
  /** The callbacks of finished waves, in order. If there are any, `#settleDue` is running. */
  #due: (() => void)[] = [];

  /** Settles with the call's own result or error, once every call of its wave has finished. */
  join<T>(call: Promise<T>): Promise<T> {
    this.#openWave ??= { running: 0, ends: [] };
    const wave = this.#openWave;
    const index = wave.running;
    wave.running++;
    const onFinished = (settle: () => void): void => {
      if (this.#openWave === wave) this.#openWave = undefined;
      wave.ends[index] = settle;
      wave.running--;
      if (wave.running === 0) this.#finish(wave.ends);
    };
    return new Promise((resolve, reject) => {
      call.then(
        (result) => onFinished(() => resolve(result)),
        (error) => onFinished(() => reject(error)),
      );
    });
  }

  #finish(ends: (() => void)[]): void {
    // On workerd, a pause could die with its request, and strand the calls of other requests.
    if (isWorkerd()) return ends.forEach((settle) => settle());
    const isSettling = this.#due.length > 0;
    this.#due = this.#due.concat(ends);
    if (!isSettling) void this.#settleDue();
  }

  async #settleDue(): Promise<void> {
    while (true) {
      for (const settle of this.#due.splice(0, MAX_GROUP_SIZE)) settle();
      if (this.#due.length === 0) return;
      for (let count = 0; count < PAUSE_MICROTASKS; count++) await undefined;
    }
  }
}
