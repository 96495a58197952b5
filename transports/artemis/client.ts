/**
 * Types for the documented parts of rhea, the AMQP 1.0 client, that the transport uses. They are
 * structural, so that users can pass their own connection. `internals.ts` has the undocumented
 * parts.
 *
 * @module
 */

import type { AmqpError } from "./errors.ts";

/**
 * The part of a [rhea](https://github.com/amqp/rhea) connection that the transport uses. It is
 * structural, so any version of rhea with these methods fits. The transport opens its own sessions
 * on the connection, and reopens them after rhea reconnects.
 */
export interface AmqpConnection {
  /** The rhea container that created the connection, and that encodes its messages. */
  readonly container: object;
  /** Creates a session, but does not begin it. */
  create_session(bufferSize?: { incoming?: number; outgoing?: number }): object;
  /** Returns true if both sides have opened the connection and neither has closed it. */
  is_open(): boolean;
  /**
   * Adds a listener for `connection_open`, `connection_close`, `connection_error` or
   * `disconnected`.
   */
  on(event: string, listener: (context: AmqpConnectionEvent) => void): unknown;
  /** Removes a listener that was added with `on`. */
  removeListener(event: string, listener: (context: AmqpConnectionEvent) => void): unknown;
}

/** The argument of a connection listener. */
export interface AmqpConnectionEvent {
  /** The reason why the connection ended, if known. */
  readonly error?: Error;
  /** True if rhea is trying to reconnect. */
  readonly reconnecting?: boolean;
}

/** A message section that is a map, such as the annotations, as rhea represents it. */
export type AmqpMap = { readonly [name: string]: unknown };

/** An AMQP message, which rhea represents with the fields of all its sections in one object. */
export interface AmqpMessage {
  readonly body?: unknown;
  readonly durable?: boolean;
  readonly priority?: number;
  readonly ttl?: number;
  readonly delivery_count?: number;
  readonly message_id?: unknown;
  readonly subject?: string;
  readonly reply_to?: string;
  readonly correlation_id?: unknown;
  readonly content_type?: string;
  readonly content_encoding?: string;
  readonly absolute_expiry_time?: unknown;
  readonly creation_time?: unknown;
  readonly group_id?: string;
  readonly group_sequence?: number;
  readonly reply_to_group_id?: string;
  readonly message_annotations?: AmqpMap;
  readonly application_properties?: AmqpMap;
  /** Set by `wire/decode.ts` if the message cannot be decoded. `body` then has all its bytes. */
  readonly undecodable?: boolean;
}

/** A message to send, either as an object or already encoded. */
export type AmqpOutgoing = AmqpMessage | Uint8Array;

/** The handle for one sent or received message. Its methods settle a received message. */
export interface AmqpDelivery {
  /** The delivery's sequence number within its session. */
  readonly id: number;
  /** The broker's outcome for a message that was sent. */
  readonly remote_state?: { readonly error?: AmqpError };
  accept(): void;
  /** Requeues the message without raising its delivery count. */
  release(): void;
  reject(error: AmqpError): void;
  modified(fields: { delivery_failed: boolean; undeliverable_here: boolean }): void;
}

/** The argument that rhea passes to every event listener. */
export interface AmqpContext extends AmqpConnectionEvent {
  /** The decoded message, or its raw bytes if its format is not 0, the standard format. */
  readonly message?: AmqpMessage;
  /** The message format, if rhea has not decoded the message. */
  readonly format?: number;
  readonly delivery?: AmqpDelivery;
}

interface Listenable {
  on(event: string, listener: (context: AmqpContext) => void): unknown;
}

interface AmqpLink extends Listenable {
  readonly error?: AmqpError;
  close(): void;
}

export interface AmqpSender extends AmqpLink {
  readonly target?: { readonly address?: string } | null;
  /** The broker's size limit, in bytes. No limit shows as absent, 0, or 8 raw bytes. */
  readonly max_message_size?: unknown;
  /** If `format` is given, rhea sends the bytes unchanged. 0 is the standard message format. */
  send(message: AmqpOutgoing, tag?: undefined, format?: 0): AmqpDelivery;
}

/** A receiving link. The broker sends one message for each unit of _credit_ that it is given. */
export interface AmqpReceiver extends AmqpLink {
  readonly source?: { readonly address?: string; readonly distribution_mode?: unknown } | null;
  /** If true, the next credit update asks the broker to use or cancel all credit immediately. */
  drain: boolean;
  add_credit(credit: number): void;
  drain_credit(): void;
}

/** One end of a link: the source that messages come from, or the target that they go to. */
export interface Terminus {
  readonly address?: string;
  readonly capabilities?: readonly string[];
  /** `copy` makes a browsing link: the broker sends copies, and keeps the messages. */
  readonly distribution_mode?: "copy";
  /** The outcomes with which a message may be settled, such as `amqp:accepted:list`. */
  readonly outcomes?: readonly string[];
  /** If true, the broker creates a temporary queue for the link and chooses its address. */
  readonly dynamic?: boolean;
}

/** An AMQP session, which groups links within a connection. */
export interface AmqpSession extends Listenable {
  readonly error?: AmqpError;
  begin(): void;
  close(): void;
  /** Makes rhea forget the session immediately, so that a reconnect does not reopen it. */
  remove(): void;
  attach_sender(options: { source?: Terminus; target: Terminus }): AmqpSender;
  attach_receiver(options: {
    source: Terminus;
    /** How much credit rhea keeps giving automatically. With 0, the caller gives all credit. */
    credit_window: number;
    autoaccept: boolean;
  }): AmqpReceiver;
}

/** A rhea connection, including the members that the public `AmqpConnection` does not require. */
export interface RheaConnection extends AmqpConnection {
  readonly offered_capabilities?: string | readonly string[] | null;
  readonly properties?: AmqpMap | null;
  readonly options?: { readonly host?: string };
  readonly idle_time_out?: number | null;
  readonly container: Codec;
  create_session(bufferSize?: { incoming?: number; outgoing?: number }): AmqpSession;
  close(): void;
}

/** The encoder and decoder of a rhea container. */
export interface Codec {
  readonly message: {
    decode(bytes: Uint8Array): AmqpMessage;
    encode(message: AmqpMessage): Uint8Array;
    /** Wraps bytes as a data section. Otherwise rhea would send them as a value section. */
    data_section(bytes: Uint8Array): unknown;
  };
  readonly types: {
    readonly Reader: new (bytes: Uint8Array) => Reader;
    readonly Writer: new () => { write(value: Typed): void; toBuffer(): Uint8Array };
  };
}

interface Reader {
  remaining(): number;
  read(): Typed;
}

/** A value together with its AMQP type, so that rhea encodes it as the same type again. */
export interface Typed {
  readonly value: unknown;
  readonly descriptor?: { readonly value: unknown };
}
