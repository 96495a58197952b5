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
  /** The broker's term for a group. It is also the URL query key that selects the group. */
  readonly noun: string;
  /** The group that this transport reads as. */
  readonly own: string;
  /** True if `own` is the default group, because no option names one. */
  readonly isAssumed: boolean;
  /**
   * Returns the prefix of a queue's `copyFor` marks. Such a mark restricts a republished message to
   * one group, and consists of this prefix followed by the group's name.
   */
  markStartOf(queue: string): string;
  /** Returns a predicate: has `group` already read past the peeked message with this `id`? */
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
   * Searches for messages that only other settings would reveal, such as another prefix or group.
   * Returns one sentence for the user per finding. An empty `queues` list means any queue.
   */
  elsewhere?(queues: readonly string[], signal: AbortSignal): Promise<readonly string[]>;
  /**
   * Checks whether `name` is really `queue` under a prefix that this transport does not use. If so,
   * returns the settings under which it is called `queue`, as a URL query.
   */
  settingsBehind?(name: string, queue: string): Promise<string | undefined>;
}
