/**
 * The control API of the _peer_, the simulated Service Bus. Tests use it to configure entities,
 * inject faults and inspect stored messages.
 *
 * @module
 */

import process from "node:process";
import type { AmqpConnection } from "./amqp.ts";
import { type EntitySettings, ServiceError, type Stored } from "./entity.ts";
import type { Namespace, Policy } from "./namespace.ts";

/** A stored message, with the field names of AMQP. */
export interface WireMessage {
  /** The data section as UTF-8; undefined for any other body. */
  readonly body: string;
  readonly fields: Readonly<Record<string, unknown>>;
  readonly annotations: Readonly<Record<string, unknown>>;
  readonly properties: Readonly<Record<string, unknown>>;
  /** The AMQP type of each application property. */
  readonly types: Readonly<Record<string, string>>;
  /** Number of earlier deliveries that count towards `MaxDeliveryCount`. */
  readonly count: number;
  readonly locked: boolean;
}

/** The counts of an entity. */
export interface EntityState {
  readonly size: number;
  readonly locked: number;
  readonly receivers: number;
  /** Number of messages that receivers have requested but not yet been sent. */
  readonly credit: number;
  /** Number of messages in each accepted send. */
  readonly sends: readonly number[];
  /** Number of receivers that have asked for a session. */
  readonly sessionRequests: number;
  /** Number of requests to renew a lock. */
  readonly renewals: number;
}

/** The methods that a test calls over HTTP, as in `fixture.call("state", queue)`. */
export class Control {
  readonly #namespace: Namespace;
  readonly #connections: ReadonlySet<AmqpConnection>;

  constructor(namespace: Namespace, connections: ReadonlySet<AmqpConnection>) {
    this.#namespace = namespace;
    this.#connections = connections;
  }

  pid(): number {
    return process.pid;
  }

  /** Creates an entity or merges `settings` into its existing settings. */
  configure(name: string, settings: EntitySettings): void {
    this.#namespace.create(name).change({ settings });
  }

  /** Creates or replaces a shared access policy. */
  policy(name: string, policy: Policy): void {
    this.#namespace.policies.set(name, policy);
  }

  /** Stores an encoded message, given as base64, with `count` earlier deliveries. */
  store(name: string, add: string, count: number): void {
    this.#namespace.find(name).change({ add, count });
  }

  expireLocks(name: string): void {
    this.#namespace.find(name).expire(Infinity);
  }

  /** Closes the entity's sending and receiving links with an AMQP error condition. */
  detach(name: string, condition: string): void {
    const error = new ServiceError(500, condition, "The link is detached.");
    for (const connection of this.#connections) {
      connection.detach(this.#namespace.find(name), error);
    }
  }

  /** Returns the number of open AMQP sessions on all connections. */
  amqpSessions(): number {
    return [...this.#connections].reduce((sum, connection) => sum + connection.sessions, 0);
  }

  closeConnections(): void {
    for (const connection of this.#connections) connection.close();
  }

  /** Closes each open connection when its client next begins to open a link. */
  closeConnectionsAtNextLink(): void {
    for (const connection of this.#connections) connection.closeAtNextSession();
  }

  state(name: string): EntityState {
    const entity = this.#namespace.find(name);
    const { messages, locks, consumers, sends, sessionRequests, renewals } = entity;
    const credit = [...consumers].reduce((sum, consumer) => sum + consumer.credit(), 0);
    return {
      size: messages.size,
      locked: locks.size,
      receivers: consumers.size,
      credit,
      sends,
      sessionRequests,
      renewals,
    };
  }

  messages(name: string): WireMessage[] {
    return [...this.#namespace.find(name).messages.values()].map(wireMessage);
  }

  /** Removes the first message and returns it. */
  take(name: string): WireMessage {
    const entity = this.#namespace.find(name);
    const [first] = entity.messages.values();
    if (first === undefined) throw new Error(`Cannot take a message: '${name}' is empty`);
    entity.change({ remove: first.sequence });
    return wireMessage(first);
  }
}

function wireMessage({ message, count, lock }: Stored): WireMessage {
  const { body, application_properties = {}, message_annotations = {}, ...fields } = message;
  const typed = Object.entries(application_properties);
  return {
    body: body?.content?.toString(),
    fields,
    annotations: message_annotations,
    properties: Object.fromEntries(typed.map(([name, { value }]) => [name, value])),
    types: Object.fromEntries(typed.map(([name, { type }]) => [name, type.name])),
    count,
    locked: lock !== undefined,
  };
}
