/**
 * One queue, subscription or dead-letter sub-queue of the test peer: messages, locks and sessions.
 * README.md explains the marks in brackets.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import rhea, { type Message } from "rhea";

/** The description of an entity, and the faults that a test asks for. */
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
  /** Further elements of its description, which change nothing here. */
  readonly described?: Readonly<Record<string, string>>;
  /** Number of further sends and peeks that are throttled. */
  readonly throttle?: number;
  /** Number of further settlements that are throttled. */
  readonly throttleSettles?: number;
  /** True begins every peek at the first message. */
  readonly repeatsPeeks?: boolean;
  /** True leaves every drain without an answer. */
  readonly lateDrains?: boolean;
  /** Treats the outcome `released` in another way than Azure's tests show. `unanswered` still frees the message. */
  readonly releases?: "ignored" | "unanswered" | "refused" | "counted";
  /** True refuses a lock token once its link has ended. The message stays hidden until the end of its lock. */
  readonly locksNeedLink?: boolean;
  /** True leaves every request to renew a message's lock without an answer. */
  readonly ignoresRenewals?: boolean;
  /** True detaches a link in place of each settlement on it. */
  readonly detachesAtSettle?: boolean;
  /** A message, as base64, that is on its way to the client when the next drain arrives. */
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
  /** Called when the entity has no further message for it. */
  served(): void;
  /** Called when it has got a session. */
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
  /** Keys of duplicate detection. */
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
  readonly #waiting: Map<Stored, Change> = new Map();
  #sequence = 0;
  #dispatching = false;

  constructor(journal: (change: Change) => void, subQueue?: Entity) {
    this.#journal = journal;
    this.#subQueue = subQueue;
  }

  /** Stores a change and applies it. */
  change(change: Change): void {
    const dated = "add" in change ? { ...change, atMs: Date.now() } : change;
    this.#journal(dated);
    this.apply(dated);
  }

  /** Applies a change, also one from the journal. */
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
      if (stored.scheduled) this.#waiting.set(stored, change);
    }
    this.dispatch();
  }

  /** [operations: Message Renew Lock] The lock lasts for the time in the description of the entity. */
  renew(token: string): number {
    this.renewals++;
    return this.#validLock(token).untilMs = this.#lockEnd();
  }

  /** [operations: Session Renew Lock] */
  renewSession(id: string): number {
    this.renewals++;
    const { session } = [...this.consumers].find((one) => one.session?.id === id) ?? {};
    if (session === undefined) throw sessionLockLost();
    return session.untilMs = this.#lockEnd();
  }

  /** [locks] Complete removes, abandon unlocks, dead-letter moves. Each fails after the lock has ended. */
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
    for (const [stored, add] of this.#waiting) {
      if (!isDue(stored.message) || !this.messages.has(stored.sequence)) continue;
      this.#waiting.delete(stored);
      this.change(add);
      this.change({ remove: stored.sequence });
    }
  }

  /** Ends the locks that are over at a time. [sessions] An expired session lock counts as a delivery. */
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

  /** Serves the links after the current frames. */
  dispatch(): void {
    if (this.#dispatching) return;
    this.#dispatching = true;
    setImmediate(() => {
      this.#dispatching = false;
      for (const consumer of this.consumers) {
        if (this.settings.sessions && !consumer.session) this.#offerSession(consumer);
        else this.#serve(consumer);
      }
    });
  }

  /** [guide: Flow control] Each credit takes the first unlocked message, and its lock starts then. */
  #serve(consumer: Consumer): void {
    for (const stored of this.messages.values()) {
      if (consumer.credit() <= 0) break;
      if (stored.lock || stored.scheduled) continue;
      if (consumer.session && stored.message.group_id !== consumer.session.id) continue;
      const token = randomUUID().replaceAll("-", "");
      stored.lock = { token, stored, consumer, untilMs: this.#lockEnd() };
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
      consumer.session = { id: stored.message.group_id!, untilMs: this.#lockEnd() };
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

  /** [dead-letter] An abandon and an expiry raise the count. At the limit, 10 by default, the message moves. */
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

  #lockEnd(): number {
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
    if (descriptor.value !== 0x74) continue;
    for (let at = 0; at < value.length; at += 2) {
      message.application_properties![value[at]!.value] = value[at + 1];
    }
  }
  return message;
}

function sessionLockLost(): ServiceError {
  return new ServiceError(410, "com.microsoft:session-lock-lost", "The session lock has expired.");
}
