/**
 * Detects _rivals_: consumers that take the messages that `Feeder` sends to the broker, but send
 * none in return, such as another SDK's workers. The feeder normally waits a while for missing
 * messages. Beside rivals they never come, and the worker would be idle most of the time.
 *
 * A slow delivery looks the same at first, but its messages arrive in the next _sample_: a count of
 * the sent and the arrived messages. So only a shortage in two samples in a row is evidence.
 *
 * @module
 */

/** The usual wait for sent messages, within which a healthy broker delivers. */
export const MAX_PATIENCE_MS = 100;
const MIN_PATIENCE_MS = 5;

/** A sample ends when it reaches both minimums. */
const MIN_SAMPLE_MS = 1_000;
const MIN_SAMPLE_SIZE = 20;
/** If a larger share of a sample's messages arrives, the rest may still be on its way. */
const MAX_SHARE_BESIDE_RIVALS = 0.75;
/** Limits the messages that are sent in vain when the rivals leave. */
const MAX_FACTOR = 16;

/** What one feeder knows of its rivals. Times are by `Clock.elapsed`. */
export class Rivals {
  /** How many messages must be sent for one to arrive. It is 1 without rivals. */
  factor = 1;
  #sample = { sinceMs: Infinity, sent: 0, arrived: 0 };
  #hadShortage = false;
  /** The waits in vain since the last arrival. Each doubles the next, as the broker may be stuck. */
  #misses = 0;

  /** @param releaseMs The mean time that sending takes, which includes a round trip to the broker. */
  patienceMs(releaseMs: number): number {
    if (this.factor === 1) return MAX_PATIENCE_MS;
    return Math.min(MAX_PATIENCE_MS, Math.max(MIN_PATIENCE_MS, releaseMs) * 2 ** this.#misses);
  }

  onSend(count: number, nowMs: number): void {
    const { sinceMs, sent, arrived } = this.#sample;
    const hasEnded = nowMs - sinceMs >= MIN_SAMPLE_MS && sent >= MIN_SAMPLE_SIZE;
    if (hasEnded) {
      // If nothing at all has arrived, the broker may be stuck.
      const hasShortage = arrived > 0 && arrived < sent * MAX_SHARE_BESIDE_RIVALS;
      this.factor = hasShortage && this.#hadShortage ? Math.min(MAX_FACTOR, sent / arrived) : 1;
      this.#hadShortage = hasShortage;
    }
    if (hasEnded || sent === 0) this.#sample = { sinceMs: nowMs, sent: 0, arrived: 0 };
    this.#sample.sent += count;
  }

  onArrival(count: number): void {
    this.#sample.arrived += count;
    if (count > 0) this.#misses = 0;
  }

  onMiss(): void {
    this.#misses++;
  }
}
