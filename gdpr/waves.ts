/**
 * Makes WebCrypto calls that started together also finish together. A platform may deliver each
 * result in a separate event-loop turn, and each message would then go to the broker alone instead
 * of in a batch. The `gdpr` rows of bench/plugins/plugins.bench.ts measure the effect.
 *
 * @module
 */

/**
 * Groups concurrent calls into _waves_. A wave accepts new calls only until one of its calls
 * finishes, so that a stream of later calls cannot delay it forever.
 */
export class Waves {
  /** The wave that new calls join. `ends` has one callback per finished call, to settle it. */
  #openWave: { running: number; readonly ends: (() => void)[] } | undefined;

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
      if (wave.running === 0) wave.ends.forEach((settleCall) => settleCall());
    };
    return new Promise((resolve, reject) => {
      call.then(
        (result) => onFinished(() => resolve(result)),
        (error) => onFinished(() => reject(error)),
      );
    });
  }
}
