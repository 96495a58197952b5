/**
 * Holds the messages, locks and sessions of one _entity_ (a queue, topic, subscription or
 * dead-letter sub-queue) in the _peer_, the simulated Service Bus. Marks such as `[locks]` cite the
 * source of a rule (see README.md).
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import rhea, { type Message } from "rhea";

/** An entity's configuration, and the faults that a test injects. */
export interface EntitySettings {
  readonly lockMs?: number;
  readonly maxDeliveryCount?: number;
  readonly maxBytes?: number;
  readonly sessions?: boolean;
  readonly duplicateDetection?: boolean;
  readonly partitioned?: boolean;
  readonly topic?: boolean;
  /** On a subscription: the queue that gets its messages instead. */
  readonly forwardTo?: string;
  readonly sendDisabled?: boolean;
  /** Extra XML elements for the entity's description. They do not affect the peer's behaviour. */
  readonly described?: Readonly<Record<string, string>>;
  /** Number of upcoming sends and peeks that are throttled. */
  readonly throttle?: number;
  /** Number of upcoming settlements that are throttled. */
  readonly throttleSettles?: number;
  /** If true, every peek starts at the first message. */
  readonly repeatsPeeks?: boolean;
  /** If true, a drain (a request to cancel unused credit) gets no reply. */
  readonly lateDrains?: boolean;
  /**
   * Handles the outcome `released` differently from what Azure's tests show. Neither `ignored` nor
   * `unanswered` replies, but `unanswered` still unlocks the message.
   */
  readonly releases?: "ignored" | "unanswered" | "refused" | "counted";
  /**
   * If true, a lock token is refused once its link has closed. The message stays hidden until the
   * lock expires.
   */
  readonly locksNeedLink?: boolean;
  /** If true, a request to renew a message's lock gets no reply. */
  readonly ignoresRenewals?: boolean;
  /** If true, a settlement on a link is not applied, and the peer detaches the link. */
  readonly detachesAtSettle?: boolean;
  /** A message, as base64, that is in transit to the client when the next drain arrives. */
  readonly crossing?: string;
}

/** An error of the service, with its AMQP condition and its HTTP status. */
export class ServiceError extends Error {
  readonly condition: string;
  readonly status: number;

  constructor(status: number, condition: string, description: string) {
    super(description);
    this.status = status;
    this.condition = condition;
  }
}

/** A stored message. */
export interface Stored {
  readonly sequence: number;
  readonly message: Message;
  readonly scheduled: boolean;
  readonly enqueuedAtMs: number;
  /** Deliveries that ended with an abandon or with an expired lock. */
  count: number;
  lock?: Lock | undefined;
}

/** The lock of a message. */
export interface Lock {
  readonly token: string;
  readonly stored: Stored;
  readonly consumer: Consumer;
  untilMs: number;
}

/** A receiving link of a client. */
export interface Consumer {
  session?: { readonly id: string; untilMs: number };
  credit(): number;
  transfer(lock: Lock): void;
  /** Called when the entity has sent this consumer all the messages that it can. */
  served(): void;
  /** Called when this consumer has been given a session. */
  accepted(): void;
  detach(error: ServiceError): void;
}

/** A change of an entity, as the journal stores it. */
export type Change =
  | { readonly settings: EntitySettings }
  | { readonly add: string; readonly count: number; readonly atMs?: number }
  | { readonly remove: number }
  | { readonly counted: number };

/** One entity. */
export class Entity {
  settings: EntitySettings = {};
  readonly messages: Map<number, Stored> = new Map();
  readonly locks: Map<string, Lock> = new Map();
  readonly consumers: Set<Consumer> = new Set();
  /** The message ids that duplicate detection has seen. */
  readonly seen: Set<string> = new Set();
  /** Number of messages in each accepted send. */
  readonly sends: number[] = [];
  /** Number of receivers that have asked for a session. */
  sessionRequests = 0;
  /** Number of requests to renew a lock. */
  renewals = 0;
  readonly #journal: (change: Change) => void;
  readonly #subQueue: Entity | undefined;
  /** Scheduled messages, each with the change that added it. */
  readonly #scheduled: Map<Stored, Change> = new Map();
  #sequence = 0;
  #isDispatchPending = false;

  constructor(journal: (change: Change) => void, subQueue?: Entity) {
    this.#journal = journal;
    this.#subQueue = subQueue;
  }

  /** Writes a change to the journal, and applies it. */
  change(change: Change): void {
    const dated = "add" in change ? { ...change, atMs: Date.now() } : change;
    this.#journal(dated);
    this.apply(dated);
  }

  /** Applies a change in memory. It is also used to replay the journal. */
  apply(change: Change): void {
    if ("settings" in change) this.settings = { ...this.settings, ...change.settings };
    else if ("remove" in change) this.messages.delete(change.remove);
    else if ("counted" in change) this.messages.get(change.counted)!.count++;
    else {
      // [assumed] The upper 16 bits name the partition. This peer fills only one.
      const sequence = ++this.#sequence + (this.settings.partitioned ? 2 ** 48 : 0);
      const message = decode(Buffer.from(change.add, "base64"));
      const stored = {
        sequence,
        message,
        scheduled: !isDue(message),
        enqueuedAtMs: change.atMs!,
        count: change.count,
      };
      this.messages.set(sequence, stored);
      if (stored.scheduled) this.#scheduled.set(stored, change);
    }
    this.dispatch();
  }

  /** [operations: Message Renew Lock] The lock lasts for the entity's configured duration. */
  renew(token: string): number {
    this.renewals++;
    const lock = this.#validLock(token);
    lock.untilMs = this.#newLockExpiryMs();
    return lock.untilMs;
  }

  /** [operations: Session Renew Lock] */
  renewSession(id: string): number {
    this.renewals++;
    const { session } = [...this.consumers].find((consumer) => consumer.session?.id === id) ?? {};
    if (session === undefined) throw sessionLockLost();
    session.untilMs = this.#newLockExpiryMs();
    return session.untilMs;
  }

  /**
   * [locks] `complete` removes the message, and `abandon` and `release` unlock it. An object
   * dead-letters the message with those properties. Every outcome fails once the lock is lost.
   */
  settle(
    token: string,
    outcome: "complete" | "abandon" | "release" | Record<string, unknown>,
  ): void {
    const { throttleSettles = 0 } = this.settings;
    // [assumed] A throttled settlement leaves the lock as it is.
    if (throttleSettles > 0) {
      this.change({ settings: { throttleSettles: throttleSettles - 1 } });
      throw new ServiceError(503, "com.microsoft:server-busy", "The entity is throttled.");
    }
    const lock = this.#validLock(token);
    if (outcome === "release") return this.#release(lock);
    if (outcome === "abandon") return this.#unlock(lock, true);
    if (outcome === "complete") this.change({ remove: lock.stored.sequence });
    else this.#deadLetter(lock.stored, outcome);
    this.locks.delete(token);
  }

  /** [assumed] A scheduled message that is due moves to the end, with a new sequence number. */
  activate(): void {
    for (const [stored, add] of this.#scheduled) {
      if (!isDue(stored.message) || !this.messages.has(stored.sequence)) continue;
      this.#scheduled.delete(stored);
      this.change(add);
      this.change({ remove: stored.sequence });
    }
  }

  /**
   * Expires the locks that are due at `nowMs`. [sessions] An expired session lock counts as a
   * delivery.
   */
  expire(nowMs: number): void {
    for (const lock of this.locks.values()) {
      if ((lock.consumer.session ?? lock).untilMs <= nowMs) this.#unlock(lock, true);
    }
    for (const consumer of this.consumers) {
      if (consumer.session && consumer.session.untilMs <= nowMs) consumer.detach(sessionLockLost());
    }
    if (this.consumers.size > 0) this.dispatch();
  }

  /**
   * Removes a link. [sessions] A closed session frees its messages, uncounted. [live] Other locks
   * outlive the link, and are renewed and settled by their tokens.
   */
  leave(consumer: Consumer): void {
    this.consumers.delete(consumer);
    if (consumer.session === undefined) return;
    for (const lock of this.locks.values()) {
      if (lock.consumer === consumer) this.#unlock(lock, false);
    }
    this.dispatch();
  }

  /** Sends messages to the consumers, once the current frames have been processed. */
  dispatch(): void {
    if (this.#isDispatchPending) return;
    this.#isDispatchPending = true;
    setImmediate(() => {
      this.#isDispatchPending = false;
      for (const consumer of this.consumers) {
        if (this.settings.sessions && !consumer.session) this.#offerSession(consumer);
        else this.#serve(consumer);
      }
    });
  }

  /**
   * [guide: Flow control] Each credit takes the first unlocked message, and its lock starts then.
   */
  #serve(consumer: Consumer): void {
    for (const stored of this.messages.values()) {
      if (consumer.credit() <= 0) break;
      if (stored.lock || stored.scheduled) continue;
      if (consumer.session && stored.message.group_id !== consumer.session.id) continue;
      const token = randomUUID().replaceAll("-", "");
      stored.lock = { token, stored, consumer, untilMs: this.#newLockExpiryMs() };
      this.locks.set(token, stored.lock);
      consumer.transfer(stored.lock);
    }
    consumer.served();
  }

  /** [sessions] A session exists while it has a message, and only one receiver has its lock. */
  #offerSession(consumer: Consumer): void {
    const taken = new Set([...this.consumers].map(({ session }) => session?.id));
    for (const stored of this.messages.values()) {
      if (taken.has(stored.message.group_id) || stored.scheduled) continue;
      consumer.session = { id: stored.message.group_id!, untilMs: this.#newLockExpiryMs() };
      return consumer.accepted();
    }
  }

  /** [live] A release unlocks the message, and does not raise its count. */
  #release(lock: Lock): void {
    const { releases } = this.settings;
    if (releases === "refused") {
      throw new ServiceError(400, "amqp:not-allowed", "The outcome is not supported.");
    }
    this.#unlock(lock, releases === "counted");
  }

  /**
   * [dead-letter] An abandon and an expiry raise the count. At the limit, 10 by default, the
   * message moves to the sub-queue.
   */
  #unlock({ token, stored }: Lock, counted: boolean): void {
    this.locks.delete(token);
    stored.lock = undefined;
    this.dispatch();
    if (!counted || this.#subQueue === undefined) return;
    this.change({ counted: stored.sequence });
    if (stored.count < (this.settings.maxDeliveryCount ?? 10)) return;
    this.#deadLetter(stored, { DeadLetterReason: "MaxDeliveryCountExceeded" });
  }

  /** [dead-letter] Reason and description become properties. A sub-queue has no sub-queue. */
  #deadLetter({ message, sequence, count }: Stored, info: Record<string, unknown>): void {
    if (this.#subQueue === undefined) {
      throw new ServiceError(400, "amqp:not-allowed", "The message is dead-lettered already.");
    }
    const application_properties = { ...message.application_properties, ...info };
    const add = rhea.message.encode({ ...message, application_properties }).toString("base64");
    this.#subQueue.change({ add, count });
    this.change({ remove: sequence });
  }

  #validLock(token: string): Lock {
    const lock = this.locks.get(token);
    if (lock && (!this.settings.locksNeedLink || this.consumers.has(lock.consumer))) return lock;
    throw new ServiceError(410, "com.microsoft:message-lock-lost", "The lock is not valid.");
  }

  #newLockExpiryMs(): number {
    return Date.now() + (this.settings.lockMs ?? 60_000);
  }
}

/** [guide: Message annotations] A message appears at its `x-opt-scheduled-enqueue-time`. */
function isDue(message: Message): boolean {
  return Number(message.message_annotations?.["x-opt-scheduled-enqueue-time"] ?? 0) <= Date.now();
}

interface SectionReader {
  remaining(): number;
  read(): { descriptor: { value: number }; value: { value: string }[] };
}

/** Decodes a message. Its application properties keep their AMQP types. */
export function decode(encoded: Buffer): Message {
  const message = { ...rhea.message.decode(encoded) } as unknown as Message;
  const { Reader } = rhea.types as unknown as { Reader: new (bytes: Buffer) => SectionReader };
  for (const reader = new Reader(encoded); reader.remaining() > 0;) {
    const { descriptor, value } = reader.read();
    // 0x74 identifies the application-properties section, in which names and values alternate.
    if (descriptor.value !== 0x74) continue;
    for (let index = 0; index < value.length; index += 2) {
      message.application_properties![value[index]!.value] = value[index + 1];
    }
  }
  return message;
}

function sessionLockLost(): ServiceError {
  return new ServiceError(410, "com.microsoft:session-lock-lost", "The session lock has expired.");
}
