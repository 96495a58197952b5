/**
 * The documented part of rhea that the transport uses. The types are structural, so that a user can give a
 * ready connection.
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
  /** The container that made it and that encodes its messages. */
  readonly container: object;
  /** Makes a session, not yet begun. */
  create_session(bufferSize?: { incoming?: number; outgoing?: number }): object;
  /** Returns true when both sides have opened it and neither has closed it. */
  is_open(): boolean;
  /** Adds a listener for `connection_open`, `connection_close`, `connection_error` or `disconnected`. */
  on(event: string, listener: (context: AmqpConnectionEvent) => void): unknown;
  /** Removes a listener. */
  removeListener(event: string, listener: (context: AmqpConnectionEvent) => void): unknown;
}

/** The argument of a connection listener. */
export interface AmqpConnectionEvent {
  /** The reason why the connection ended, if known. */
  readonly error?: Error;
  /** True if rhea is trying to reconnect. */
  readonly reconnecting?: boolean;
}

/** A value of a map section, as rhea gives and takes it. */
export type AmqpMap = { readonly [name: string]: unknown };

/** A message, its sections as flat as rhea has them. */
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
  /** Its body is all of its bytes, which the client could not decode. */
  readonly undecodable?: boolean;
}

/** A message to send, or its bytes. */
export type AmqpOutgoing = AmqpMessage | Uint8Array;

/** A message on its way, in either direction. */
export interface AmqpDelivery {
  /** Its number on its session. */
  readonly id: number;
  /** The broker's outcome for a message that was sent. */
  readonly remote_state?: { readonly error?: AmqpError };
  accept(): void;
  release(): void;
  reject(error: AmqpError): void;
  modified(how: { delivery_failed: boolean; undeliverable_here: boolean }): void;
}

/** The event that a listener gets. */
export interface AmqpContext extends AmqpConnectionEvent {
  /** Decoded; the bytes of one in another format than 0. */
  readonly message?: AmqpMessage;
  /** The format of one that is not decoded. */
  readonly format?: number;
  readonly delivery?: AmqpDelivery;
}

interface Listened {
  on(event: string, listener: (context: AmqpContext) => void): unknown;
}

interface AmqpLink extends Listened {
  readonly error?: AmqpError;
  close(): void;
}

/** A link that sends. */
export interface AmqpSender extends AmqpLink {
  readonly target?: { readonly address?: string } | null;
  /** Largest message that the broker takes, in bytes; without a limit it is absent, 0, or 8 raw bytes. */
  readonly max_message_size?: unknown;
  /** With a format, rhea sends bytes unchanged. 0 is the format of a message. */
  send(message: AmqpOutgoing, tag?: undefined, format?: 0): AmqpDelivery;
}

/** A link that receives. */
export interface AmqpReceiver extends AmqpLink {
  readonly source?: { readonly address?: string; readonly distribution_mode?: unknown } | null;
  /** True when the next flow asks the broker to use up the credit at once. */
  drain: boolean;
  add_credit(credit: number): void;
  drain_credit(): void;
}

/** Source or target of a link. */
export interface Terminus {
  readonly address?: string;
  readonly capabilities?: readonly string[];
  readonly distribution_mode?: "copy";
  /** Symbols of what may become of a message. */
  readonly outcomes?: readonly string[];
  readonly dynamic?: boolean;
}

/** A session. */
export interface AmqpSession extends Listened {
  readonly error?: AmqpError;
  begin(): void;
  close(): void;
  /** Forgets it at once, so that a reconnect does not open it again. */
  remove(): void;
  attach_sender(options: { source?: Terminus; target: Terminus }): AmqpSender;
  attach_receiver(options: {
    source: Terminus;
    credit_window: number;
    autoaccept: boolean;
  }): AmqpReceiver;
}

/** The members of rhea's connection beyond those that a ready one needs. */
export interface RheaConnection extends AmqpConnection {
  readonly offered_capabilities?: string | readonly string[] | null;
  readonly properties?: AmqpMap | null;
  readonly options?: { readonly host?: string };
  readonly idle_time_out?: number | null;
  readonly container: Codec;
  create_session(bufferSize?: { incoming?: number; outgoing?: number }): AmqpSession;
  close(): void;
}

/** The encoder and decoder of a client's container. */
export interface Codec {
  readonly message: {
    decode(bytes: Uint8Array): AmqpMessage;
    encode(message: AmqpMessage): Uint8Array;
    /** Bytes as a body; without it the client would take them for a value. */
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

/** A value with its type; the client writes it back as that. */
export interface Typed {
  readonly value: unknown;
  readonly descriptor?: { readonly value: unknown };
}
