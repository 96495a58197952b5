/**
 * Fails over between the hosts of a Pulsar URL. Any broker of a cluster can serve any topic, so
 * each request starts with the host that last responded.
 *
 * @module
 */

import { RedirectError, statusOf } from "../errors.ts";

const MIN_SERVER_ERROR_STATUS = 500;

/** The hosts of one URL, and which of them to try first. */
export class Hosts {
  readonly #addresses: readonly string[];
  #preferredIndex = 0;

  /** @param url `scheme://host:port,host:port`, without a path. */
  constructor(url: string) {
    this.#addresses = url.slice(url.indexOf("//") + 2).split(",");
  }

  get count(): number {
    return this.#addresses.length;
  }

  /**
   * Tries each host in turn until one responds, either successfully or with an error status. After
   * a timeout or a server error, the next call starts with the next host.
   *
   * @param request Sends the request to the given `host:port`.
   * @throws The error of the last host that was tried, unless an earlier one failed at a redirect.
   */
  async requestWithFailover<T>(
    signal: AbortSignal,
    request: (address: string) => Promise<T>,
  ): Promise<T> {
    const firstIndex = this.#preferredIndex;
    // This error suggests that a topic has moved, so a later host that is down must not hide it.
    let redirectError: RedirectError | undefined;
    for (let attempt = 1;; attempt++) {
      const index = (firstIndex + attempt - 1) % this.count;
      const preferNextHost = (): void => {
        // A concurrent call may already have chosen another host.
        if (this.#preferredIndex === index) this.#preferredIndex = (index + 1) % this.count;
      };
      // Move on as soon as the signal aborts: the caller may retry before this request rejects.
      signal.addEventListener("abort", preferNextHost);
      try {
        const response = await request(this.#addresses[index]!);
        this.#preferredIndex = index;
        return response;
      } catch (error) {
        const status = statusOf(error);
        const hasResponded = status !== undefined;
        if (!hasResponded || status >= MIN_SERVER_ERROR_STATUS) preferNextHost();
        if (hasResponded) throw error;
        if (error instanceof RedirectError) redirectError = error;
        if (signal.aborted || attempt === this.count) throw redirectError ?? error;
      } finally {
        signal.removeEventListener("abort", preferNextHost);
      }
    }
  }
}
