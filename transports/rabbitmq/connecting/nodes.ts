/**
 * The nodes of a RabbitMQ cluster, and the order in which a transport dials them.
 *
 * @module
 */

import { asError, type Clock, ConnectionError, firstOf, sleep } from "@bq/core/transport";
import type { RabbitConnection } from "../client.ts";
import { connectionError, isRefusedLogin } from "../errors.ts";
import { type Node, peerOf } from "../options.ts";

/** Options of {@linkcode Nodes}. */
export interface NodesOptions {
  /** The nodes, at least one. */
  readonly nodes: readonly Node[];
  /** Dials one node, and gives up when the signal is aborted. */
  dial(node: Node, signal: AbortSignal): Promise<RabbitConnection>;
  /** Timeout of the dial of one node, in milliseconds. */
  readonly timeoutMs: number;
  readonly clock: Clock;
  /** A number of at least 0 and below 1. */
  random(): number;
}

/** Begins at a random node, so that workers spread, and stays with a node until it fails. Contract: Q15. */
export class Nodes {
  readonly #options: NodesOptions;
  /** The node that the next dial begins with. */
  #next: number;

  constructor(options: NodesOptions) {
    this.#options = options;
    const { length } = options.nodes;
    this.#next = length === 1 ? 0 : Math.floor(options.random() * length);
  }

  /** Dials one node after the other, each of them once, until one answers. */
  async dial(signal: AbortSignal): Promise<RabbitConnection> {
    const { nodes, dial } = this.#options;
    if (nodes.length === 1) return await dial(nodes[0]!, signal);
    const first = this.#next;
    const failures = new Map<Node, Error>();
    for (let step = 0; step < nodes.length; step++) {
      const index = (first + step) % nodes.length;
      try {
        const connection = await this.#dialInTime(nodes[index]!, signal);
        this.#next = index;
        // A node that hangs would cost the next dial its whole timeout.
        connection.on("close", () => this.#leave(index));
        return connection;
      } catch (error) {
        // All nodes know the same users.
        if (signal.aborted || isRefusedLogin(asError(error).message)) throw error;
        failures.set(nodes[index]!, asError(error));
        this.#leave(index);
      }
    }
    throw failureOf(failures);
  }

  #leave(index: number): void {
    if (this.#next === index) this.#next = (index + 1) % this.#options.nodes.length;
  }

  /** An abort destroys the socket at any time, so the signal must not abort after a success. */
  async #dialInTime(node: Node, outer: AbortSignal): Promise<RabbitConnection> {
    const { dial, clock, timeoutMs } = this.#options;
    const late = new AbortController();
    const done = new AbortController();
    void sleep(clock, timeoutMs, done.signal).then(() => done.signal.aborted || late.abort());
    const { signal, end } = firstOf([outer, late.signal]);
    try {
      return await dial(node, signal);
    } catch (error) {
      throw late.signal.aborted ? new Error(`no answer within ${timeoutMs} ms`) : error;
    } finally {
      done.abort();
      end();
    }
  }
}

/** The failure is fatal only when it is so on every node. */
function failureOf(failures: ReadonlyMap<Node, Error>): Error {
  const errors = [...failures.values()];
  if (errors.every((error) => connectionError("connect", error).fatal)) return errors[0]!;
  const reasons = [...failures].map(([node, error]) =>
    connectionError(`reach ${peerOf(node)}`, error).message
  );
  return new ConnectionError(`Cannot connect to any node of RabbitMQ. ${reasons.join(". ")}`, {
    cause: new AggregateError(errors),
  });
}
