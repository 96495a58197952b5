/**
 * The hosts of a URL. Each broker of a cluster serves every topic, so a request goes to the one that answered last.
 *
 * @module
 */

import { StatusError } from "../errors.ts";

/** From this status on, the fault is the broker's own. */
const SERVER_ERROR = 500;

/** A list of hosts, and the one whose turn it is. */
export class Hosts {
  readonly #addresses: readonly string[];
  #current = 0;

  /** @param url `scheme://host:port,host:port`, without a path. */
  constructor(url: string) {
    this.#addresses = url.slice(url.indexOf("//") + 2).split(",");
  }

  /** The number of hosts. */
  get count(): number {
    return this.#addresses.length;
  }

  /**
   * Asks one host after the other until one answers, with success or with a status. After a timeout, and after
   * a fault of the broker, the next call begins with the next host.
   *
   * @param ask Gets `host:port`.
   * @throws The error of the last host that was asked.
   */
  async ask<T>(signal: AbortSignal, ask: (address: string) => Promise<T>): Promise<T> {
    const first = this.#current;
    for (let tries = 1;; tries++) {
      const index = (first + tries - 1) % this.count;
      const pass = (): void => {
        if (this.#current === index) this.#current = (index + 1) % this.count;
      };
      // The caller may try again before this request has ended.
      signal.addEventListener("abort", pass);
      try {
        const answer = await ask(this.#addresses[index]!);
        this.#current = index;
        return answer;
      } catch (error) {
        const answered = error instanceof StatusError;
        if (!answered || error.status >= SERVER_ERROR) pass();
        if (answered || signal.aborted || tries === this.count) throw error;
      } finally {
        signal.removeEventListener("abort", pass);
      }
    }
  }
}
