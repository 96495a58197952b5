/**
 * Defines the part of a `gdpr` plugin that jobs use. `marks.ts` has the rest.
 *
 * @module
 */

/**
 * Encrypts a job's result or progress.
 *
 * @internal Exported for the packages of this library.
 */
export interface TextEncryption {
  /** False if the plugin only decrypts messages, and so has no `publish` hook. */
  readonly encrypts: boolean;
  /** True for an `AesGcmCipher` or a `keyRing`, which need no key service and limit no size. */
  readonly hasBuiltInCipher: boolean;
  /**
   * Returns the ciphertext. It throws `DependencyError` in an outage.
   *
   * @param nowMs The time by `Clock.elapsed`.
   */
  encryptText(text: string, nowMs: number): Promise<string>;
  /**
   * Reverses `encryptText`. It throws `DependencyError` in an outage.
   *
   * @param isForHandler If true, a cipher that encrypts but has never decrypted counts as an outage
   *   too, so that the job waits instead of failing.
   */
  decryptText(ciphertext: string, isForHandler: boolean): Promise<string>;
  /** Returns an error without its quotes of decrypted results or progress. */
  redactOutputs(error: unknown, outputs: readonly unknown[]): unknown;
}
