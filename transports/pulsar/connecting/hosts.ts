/**
 * Fails over between the hosts of a Pulsar URL. Any broker of a cluster can serve any topic, so
 * each request starts with the host that last responded.
 *
 * @module
 */

import { StatusError } from "../errors.ts";

/** A status of at least this value means that the fault lies with the broker. */
const SERVER_ERROR = 500;

/** The hosts of one URL, and which of them to try first. */
export class Hosts {
  readonly #addresses: readonly string[];
  #preferredIndex = 0;

  /** @param url `scheme://host:port,host:port`, without a path. */
  constructor(url: string) {
    this.#addresses = url.slice(url.indexOf("//") + 2).split(",");
  }

  /** The number of hosts. */
  get count(): number {
    return this.#addresses.length;
  }

  /**
   * Tries each host in turn until one responds, either successfully or with an error status. After
   * a timeout or a server error, the next call starts with the next host.
   *
   * @param request Sends the request to the given `host:port`.
   * @throws The error of the last host that was tried.
   */
  async ask<T>(signal: AbortSignal, request: (address: string) => Promise<T>): Promise<T> {
    const firstIndex = this.#preferredIndex;
    for (let tries = 1;; tries++) {
      const index = (firstIndex + tries - 1) % this.count;
      const preferNextHost = (): void => {
        if (this.#preferredIndex === index) this.#preferredIndex = (index + 1) % this.count;
      };
      // Move on as soon as the signal aborts: the caller may retry before this request rejects.
      signal.addEventListener("abort", preferNextHost);
      try {
        const answer = await request(this.#addresses[index]!);
        this.#preferredIndex = index;
        return answer;
      } catch (error) {
        const hasResponded = error instanceof StatusError;
        if (!hasResponded || error.status >= SERVER_ERROR) preferNextHost();
        if (hasResponded || signal.aborted || tries === this.count) throw error;
      } finally {
        signal.removeEventListener("abort", preferNextHost);
      }
    }
  }
}
