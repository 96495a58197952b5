/**
 * Describes a transport's broker to operator tools such as the CLI, so that they can show which
 * broker a command acts on and which consumers it affects.
 *
 * @module
 */

/** The address and the settings of a transport's broker. It contains no secrets. */
export interface BrokerLocation {
  /**
   * The broker's address, usually `host:port`. Several addresses are separated by commas. Null if
   * only the broker's client knows the address.
   */
  readonly host: string | null;
  /**
   * Other settings that decide which messages are visible, such as `layout`, `prefix` and `group`.
   */
  readonly settings: Readonly<Record<string, string>>;
}

/** Whether a queue exists, and how many consumers it has now. */
export interface QueueUse {
  /** False when the broker has no such queue. */
  readonly exists: boolean;
  /** The number of attached consumers; null when the broker does not report it. */
  readonly consumers: number | null;
}

/** Describes consumer groups, for a broker on which each group reads every message of a queue. */
export interface ReaderGroups {
  /** The broker's word for a group, such as `subscription`. Also its key in the URL query. */
  readonly noun: string;
  /** The name of the group in which this transport consumes. */
  readonly own: string;
  /** True if `own` is the default group, because no option names one. */
  readonly isAssumed: boolean;
  /**
   * Returns the prefix of a queue's `copyFor` tags. A republished message carries such a tag so
   * that only one group handles it. The tag is this prefix followed by the group's name.
   */
  markStartOf(queue: string): string;
  /** Returns a function that tells, from a peeked message's `id`, if `group` has read past it. */
  passedBy?(group: string, queue: string): Promise<(id: string) => boolean>;
}

/** Read-only information about a transport, for tools. */
export interface ToolSupport {
  /** Present if several consumer groups can read one queue. */
  readonly groups?: ReaderGroups;
  /** Returns the broker's address and settings. It works without a connection. */
  location(): BrokerLocation;
  /**
   * Queries the broker for a queue's address, if the settings do not determine it. Later calls of
   * `location` include the result.
   */
  locate?(queue: string): Promise<void>;
  /** Reports whether a queue exists and counts its consumers, in `group` if there are groups. */
  useOf?(queue: string, group?: string): Promise<QueueUse>;
  /**
   * Searches for messages that this transport cannot see because they are under other settings,
   * such as another prefix or group. Returns one sentence for the user per finding. An empty
   * `queues` list means any queue.
   */
  elsewhere?(queues: readonly string[], signal: AbortSignal): Promise<readonly string[]>;
  /**
   * Checks whether the broker's queue `name` is really `queue` with a prefix that this transport is
   * not configured for. If so, returns the URL query that makes it reachable as `queue`. On Redis,
   * `queues:orders` and `orders` may give `layout=zset&prefix=queues:`.
   */
  settingsBehind?(name: string, queue: string): Promise<string | undefined>;
}
