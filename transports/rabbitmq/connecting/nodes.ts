/**
 * Chooses which node of a RabbitMQ cluster to dial, and fails over to the others.
 *
 * @module
 */

import { asError, type Clock, combineSignals, ConnectionError, sleep } from "@bq/core/transport";
import type { RabbitConnection } from "../client.ts";
import { connectionError, isRefusedLogin } from "../errors.ts";
import { formatNodeAddress, type Node } from "../options.ts";

export interface NodesOptions {
  /** The nodes, at least one. */
  readonly nodes: readonly Node[];
  /** Dials one node, and gives up when the signal is aborted. */
  dial(node: Node, signal: AbortSignal): Promise<RabbitConnection>;
  /** The timeout for dialling a single node. */
  readonly timeoutMs: number;
  readonly clock: Clock;
  /** Returns a random number in [0, 1). */
  random(): number;
}

/**
 * Dials a cluster. It starts at a random node, so that workers spread out, and stays with a node
 * until that node fails. Contract: Q15.
 */
export class Nodes {
  readonly #options: NodesOptions;
  /** The node that the next dial tries first. */
  #nextIndex: number;

  constructor(options: NodesOptions) {
    this.#options = options;
    const { length } = options.nodes;
    this.#nextIndex = length === 1 ? 0 : Math.floor(options.random() * length);
  }

  /** Tries each node once, in order, until one accepts the connection. */
  async dial(signal: AbortSignal): Promise<RabbitConnection> {
    const { nodes, dial } = this.#options;
    if (nodes.length === 1) return await dial(nodes[0]!, signal);
    const firstIndex = this.#nextIndex;
    const failures = new Map<Node, Error>();
    for (let offset = 0; offset < nodes.length; offset++) {
      const index = (firstIndex + offset) % nodes.length;
      try {
        const connection = await this.#dialWithTimeout(nodes[index]!, signal);
        this.#nextIndex = index;
        // A lost connection may mean that the node hangs, which would cost the next dial a whole
        // timeout. So the next dial starts at the following node.
        connection.on("close", () => this.#movePast(index));
        return connection;
      } catch (error) {
        // The nodes share their users, so the other nodes would refuse the login too.
        if (signal.aborted || isRefusedLogin(asError(error).message)) throw error;
        failures.set(nodes[index]!, asError(error));
        this.#movePast(index);
      }
    }
    throw combineFailures(failures);
  }

  /** Advances to the next node, unless another dial has already moved on from `index`. */
  #movePast(index: number): void {
    if (this.#nextIndex === index) this.#nextIndex = (index + 1) % this.#options.nodes.length;
  }

  /**
   * Dials one node with a timeout. Aborting the dial's signal would destroy the socket even after a
   * success, so that signal is detached from the timeout and `callerSignal` once the dial finishes.
   */
  async #dialWithTimeout(node: Node, callerSignal: AbortSignal): Promise<RabbitConnection> {
    const { dial, clock, timeoutMs } = this.#options;
    const timedOut = new AbortController();
    const done = new AbortController();
    void sleep(clock, timeoutMs, done.signal).then(() => done.signal.aborted || timedOut.abort());
    const { signal, end: detachSignal } = combineSignals([callerSignal, timedOut.signal]);
    try {
      return await dial(node, signal);
    } catch (error) {
      throw timedOut.signal.aborted ? new Error(`no response within ${timeoutMs} ms`) : error;
    } finally {
      done.abort();
      detachSignal();
    }
  }
}

/** Combines the errors of all nodes. The result is fatal only if every error is fatal. */
function combineFailures(failures: ReadonlyMap<Node, Error>): Error {
  const errors = [...failures.values()];
  if (errors.every((error) => connectionError("connect", error).fatal)) return errors[0]!;
  const reasons = [...failures].map(([node, error]) =>
    connectionError(`reach ${formatNodeAddress(node)}`, error).message
  );
  return new ConnectionError(`Cannot connect to any RabbitMQ node. ${reasons.join(". ")}`, {
    cause: new AggregateError(errors),
  });
}
