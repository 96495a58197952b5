/**
 * Checks a _plain_ name (one without `::`) before a program first publishes to it. `plain_names.ts`
 * has the rules.
 *
 * A name is allowed if a divert or a queue on a wildcard address takes its messages, and also if
 * the management API cannot tell. A name that has its queue costs one query. If the broker is too
 * full to accept that query, the name is checked again at its next message. If the query fails
 * otherwise, as while the broker stops, it is checked again on the next connection.
 *
 * @module
 */

import { BoundedMap, type Clock, sleep } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { isFull } from "../errors.ts";
import { findNameProblem, isAnycast, isTopic, queuesOn } from "./plain_names.ts";
import type { Management } from "./management.ts";
import { queuesWhere } from "./settings.ts";
import { readDivertTargets } from "./short_names.ts";

/** How long messages wait for a check. A slower check continues in the background. */
const MAX_WAIT_MS = 2_000;
/** Maximum number of names whose check is remembered. The oldest are evicted. */
const MAX_NAMES = 10_000;

/**
 * `due`: a publish awaits the check. `unknown`: the name is allowed until the connection is lost.
 * An error is a late refusal, which the next publish gets.
 */
type NameState = "due" | "allowed" | "unknown" | Error;

/** The result of a check. An error is a refusal. `unknown` and `brokerFull` mean that it failed. */
type Verdict = "allowed" | "unknown" | "brokerFull" | Error;

/** The checks of one transport. */
export class FirstPublishes {
  readonly #connection: BrokerConnection;
  readonly #management: Management;
  readonly #clock: Clock;
  readonly #states: Map<string, NameState> = new BoundedMap(MAX_NAMES);
  /** The checks that messages are waiting for, by name. */
  readonly #pendingChecks: Map<string, Promise<Error | undefined>> = new Map();

  constructor(connection: BrokerConnection, management: Management, clock: Clock) {
    this.#management = management;
    this.#connection = connection;
    this.#clock = clock;
    connection.watch({ down: () => this.#scheduleUnknownNames() });
  }

  #scheduleUnknownNames(): void {
    const names = [...this.#states].filter(([, state]) => state === "unknown");
    for (const [name] of names) this.#states.set(name, "due");
  }

  /** Announces a new message. Retries are not announced, so they cause no check. */
  announce(name: string): void {
    if (!this.#states.has(name) && !name.includes("::")) this.#states.set(name, "due");
  }

  /** Returns true if messages must wait for `check` before they are sent to this name. */
  needsCheck(name: string): boolean {
    const state = this.#states.get(name);
    const isDue = state === "due" || state instanceof Error;
    return isDue && this.#connection.up && !this.#management.isUnavailable;
  }

  /**
   * Like `check`, for a message that will wait in the companion. That needs no broker, so the name
   * is not checked while the connection is down.
   */
  checkNewTimer(name: string): Promise<Error | undefined> | undefined {
    if (!this.#connection.up) return undefined;
    this.announce(name);
    return this.needsCheck(name) ? this.check(name) : undefined;
  }

  /** Returns the reason for refusing the waiting messages, if there is one. Never rejects. */
  check(name: string): Promise<Error | undefined> {
    const check = this.#pendingChecks.get(name) ??
      this.#checkNow(name).finally(() => this.#pendingChecks.delete(name));
    this.#pendingChecks.set(name, check);
    return check;
  }

  async #checkNow(name: string): Promise<Error | undefined> {
    const state = this.#states.get(name);
    const pending = state instanceof Error ? Promise.resolve(state) : this.#findVerdict(name);
    const isInTime = await sleep(this.#clock, MAX_WAIT_MS, pending);
    const verdict = isInTime ? await pending : "unknown";
    if (verdict !== "allowed" && verdict !== "unknown") {
      // Forget the name, so that its next message is checked. The broker may be fixed by then.
      this.#states.delete(name);
      return verdict === "brokerFull" ? undefined : verdict;
    }
    // After a lost connection, the check is repeated on the next one.
    if (this.#connection.up) this.#states.set(name, verdict);
    void pending.then((lateVerdict) => {
      if (lateVerdict === "brokerFull") this.#states.delete(name);
      else if (lateVerdict !== "unknown") this.#states.set(name, lateVerdict);
    });
    return undefined;
  }

  async #findVerdict(name: string): Promise<Verdict> {
    try {
      const queues = await queuesOn(this.#management, name);
      const problem = await findNameProblem(this.#management, name, queues);
      if (problem === undefined) return "allowed";
      const divertTargets = isTopic(queues) ? await readDivertTargets(this.#management, name) : [];
      const isForwarded = divertTargets.length > 0 || await this.#matchesWildcardQueue(name);
      return isForwarded ? "allowed" : new Error(problem);
    } catch (error) {
      return isFull(error) ? "brokerFull" : "unknown";
    }
  }

  async #matchesWildcardQueue(name: string): Promise<boolean> {
    const listings = await Promise.all(
      ["#", "*"].map((wildcard) =>
        queuesWhere(this.#management, name, "address", wildcard, "CONTAINS")
      ),
    );
    return listings.flat().filter(isAnycast).some(({ address }) =>
      matchesWords(String(address).split("."), name.split("."))
    );
  }
}

/** Matches a wildcard address, in which `*` stands for one word and `#` for any number of words. */
function matchesWords(pattern: readonly string[], words: readonly string[]): boolean {
  const [first, ...rest] = pattern;
  if (first === undefined) return words.length === 0;
  if (first === "#") {
    return matchesWords(rest, words) || (words.length > 0 && matchesWords(pattern, words.slice(1)));
  }
  if (words.length === 0 || (first !== "*" && first !== words[0])) return false;
  return matchesWords(rest, words.slice(1));
}
