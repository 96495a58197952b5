/**
 * Waits for the tokens that are still being signed when a test finishes. `close()` does not wait
 * for an AMQP link that is logging in, and Web Crypto cannot be cancelled, so Deno would report the
 * pending signature as a leak.
 *
 * @module
 */

/** Runs a test, and then waits for the signatures that it has started. */
export async function withSignatures(work: () => void | Promise<void>): Promise<void> {
  const { subtle } = crypto;
  const { sign } = subtle;
  const started: Promise<unknown>[] = [];
  subtle.sign = (...args) => {
    const signature = sign.apply(subtle, args);
    started.push(signature);
    return signature;
  };
  try {
    await work();
    do {
      await Promise.allSettled(started.splice(0));
      // Links log in one after another, so give the next link a chance to start signing.
      await new Promise((resolve) => setTimeout(resolve, 0));
    } while (started.length > 0);
  } finally {
    subtle.sign = sign;
  }
}
