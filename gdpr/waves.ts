/**
 * Lets calls of WebCrypto that started together end together. A platform may report each result in its own turn of
 * the event loop, and each message would then go to the broker alone. Bench: the `gdpr` rows of
 * bench/plugins/plugins.bench.ts.
 *
 * @module
 */

/** Groups calls. A wave takes calls until its first one ends, so later calls cannot hold it back. */
export class Waves {
  #open: { running: number; readonly ends: (() => void)[] } | undefined;

  /** Gives the call's own result or error, when all calls of its wave have ended. */
  join<T>(call: Promise<T>): Promise<T> {
    const wave = this.#open ??= { running: 0, ends: [] };
    const index = wave.running++;
    const ended = (end: () => void): void => {
      if (this.#open === wave) this.#open = undefined;
      wave.ends[index] = end;
      if (--wave.running === 0) wave.ends.forEach((each) => each());
    };
    return new Promise((resolve, reject) => {
      call.then((result) => ended(() => resolve(result)), (error) => ended(() => reject(error)));
    });
  }
}
