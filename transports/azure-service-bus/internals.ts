/**
 * Confines all use of undocumented members of `@azure/service-bus` (the SDK), and of its
 * dependencies `@azure/core-amqp` and rhea (the AMQP library). Tested with SDK 7.9 and 7.10. There
 * are no fallbacks, so a version that is missing one of these members is rejected.
 *
 * They are needed because the public API cannot:
 *
 * - Connect without naming an _entity_ (a queue, topic or subscription).
 * - Report a lost connection, or destroy a socket.
 * - Grant exact _credit_: the number of messages that the service may send on a link. Its
 *   `receiveMessages` waits an extra second to fill a batch. It also closes the link, losing all
 *   its locks, if a _drain_ (which cancels unused credit) takes more than 200 ms.
 *
 * An "AMQP session" is the protocol's channel for links. A plain "session" is a Service Bus
 * session: an ordered group of messages that one receiver locks.
 *
 * @module
 */

import { asError, ConnectionError } from "@bq/core/transport";
import type {
  Batch,
  NativeMessage,
  ReceivedMessage,
  Receiver,
  SdkClient,
  Sender,
} from "./client.ts";
import type { TokenProvider } from "./connecting/tokens.ts";

/** The newest version of `@azure/service-bus` that has been tested. */
export const TESTED_VERSION = "7.10";

interface AmqpError {
  readonly condition?: string;
  readonly description?: string;
}

interface Socket {
  setNoDelay?(on: boolean): void;
  on(event: "error", listener: () => void): void;
}

type AmqpListener = (event: { readonly error?: unknown }) => void;

/** rhea's connection object. */
interface AmqpConnection {
  readonly socket?: Socket;
  readonly local: { readonly open: { idle_time_out: number } };
  /** The SDK's wrapper of rhea reads this timeout whenever it opens or closes a link. */
  readonly options: { operationTimeoutInSeconds?: number };
  /** Called with each chunk of bytes that the socket receives. */
  input(bytes: Uint8Array): void;
  create_session(): {
    begin(): void;
    close(): void;
    on(event: string, listener: () => void): void;
  };
  setMaxListeners(count: number): void;
  abort_socket(socket: Socket): void;
  on(event: string, listener: AmqpListener): void;
  off(event: string, listener: AmqpListener): void;
}

/** rhea's receiving link. */
export interface CreditLink {
  readonly source?: { readonly address?: string };
  readonly credit: number;
  drain: boolean;
  addCredit(count: number): void;
  drainCredit(): void;
  on(event: "receiver_drained", listener: () => void): void;
}

/** A request/response link. `_responsesMap` has the requests that await a response. */
interface RequestLink {
  readonly _responsesMap: Map<
    string,
    { cleanupBeforeResolveOrReject(): void; reject(error: Error): void }
  >;
}

/** The SDK's receiving link. `_deliveryDispositionMap` has the unconfirmed settlements. */
interface SdkReceiverLink {
  readonly link?: { readonly _link: { is_remote_open(): boolean; close(): void } };
  close(): Promise<void>;
  readonly _deliveryDispositionMap: Map<
    number,
    { timer?: number; resolve(): void; reject(error: Error): void }
  >;
}

/** A sender whose link the service has detached (closed). `_link` is rhea's link. */
interface DetachedSender {
  readonly error?: AmqpError;
  readonly _link: { close(): void; readonly session: { close(): void } };
}

/** A session receiver has `_messageSession`. Others have `_streamingReceiver` after `subscribe`. */
interface ReceiverInternals {
  readonly _messageSession?: SdkReceiverLink & {
    readonly link: CreditLink & { on(event: "message", listener: (event: object) => void): void };
    readonly _batchingReceiverLite: { _createServiceBusMessage(event: object): ReceivedMessage };
    _onError?(): void;
    _notifyError(): void;
  };
  readonly _streamingReceiver?: SdkReceiverLink & {
    readonly link?: CreditLink;
    readonly _receiverHelper: { addCredit(): void; drain(): void };
    onDetached(error?: AmqpError): Promise<void>;
  };
}

/** Sends an entity's management requests, such as lock renewals and settlements by lock token. */
interface ManagementClient {
  /** Opens the link if necessary, and returns the options for the request. */
  initWithUniqueReplyTo(options?: object): Promise<object>;
}

/** The state that all links of a client share. */
interface ConnectionContext {
  readonly config: { readonly endpoint: string; readonly useDevelopmentEmulator?: boolean };
  readonly connection: { readonly _connection: AmqpConnection };
  readonly managementClients: Readonly<Record<string, { readonly link?: RequestLink }>>;
  /** Claims-based security (CBS): the link on which the client presents its tokens. */
  readonly cbsSession: {
    readonly _cbsSenderReceiverLink?: RequestLink;
    init(): Promise<void>;
    negotiateClaim(audience: string, token: string, type: string): Promise<unknown>;
  };
  tokenCredential: TokenProvider;
  getManagementClient(entity: string): ManagementClient;
  readyToOpenLink(): Promise<void>;
  isConnectionClosing(): boolean;
}

/**
 * Checks that the SDK has the undocumented members that the caller is about to use.
 *
 * @throws {ConnectionError} `fatal` if any is undefined, which means an unsupported SDK version.
 */
function requireMembers(...members: readonly unknown[]): void {
  if (!members.includes(undefined)) return;
  const reason =
    `its SDK version appears to be unsupported; use @azure/service-bus ${TESTED_VERSION}`;
  throw new ConnectionError(`Cannot use the client: ${reason}`, { fatal: true });
}

function getSdkContext(client: SdkClient): ConnectionContext {
  const context = (client as { _connectionContext?: ConnectionContext })._connectionContext;
  requireMembers(
    context?.connection?._connection?.abort_socket,
    context?.cbsSession?.negotiateClaim,
    context?.config?.endpoint,
    context?.managementClients,
    context?.readyToOpenLink,
    context?.tokenCredential,
  );
  return context!;
}

/** Returns the endpoint of a client's namespace, and the client's token provider. */
export function namespaceOfClient(
  client: SdkClient,
): { readonly endpoint: string; readonly emulator: boolean; readonly tokens: TokenProvider } {
  const { config: { endpoint, useDevelopmentEmulator }, tokenCredential } = getSdkContext(client);
  return { endpoint, emulator: useDevelopmentEmulator === true, tokens: tokenCredential };
}

export function setTokenProvider(client: SdkClient, tokens: TokenProvider): void {
  getSdkContext(client).tokenCredential = tokens;
}

/**
 * Gives management requests a default abort signal and timeout. Otherwise the SDK waits up to a
 * minute for their link to open, with timers that keep the process alive after a disconnect.
 */
export function setManagementRequestDefaults(
  client: SdkClient,
  abortSignal: AbortSignal,
  timeoutInMs: number,
): void {
  const context = getSdkContext(client);
  requireMembers(context.getManagementClient);
  const getManagementClient = context.getManagementClient.bind(context);
  context.getManagementClient = (entity) => {
    const management = getManagementClient(entity);
    // Take the method from the prototype, because this instance may already have been patched.
    const { initWithUniqueReplyTo: sdkInit }: ManagementClient = Object.getPrototypeOf(management);
    management.initWithUniqueReplyTo = (options) =>
      sdkInit.call(management, { abortSignal, timeoutInMs, ...options });
    return management;
  };
}

/** Has the service validate a shared access signature, without opening a link to an entity. */
export async function presentSignature(
  client: SdkClient,
  audience: string,
  token: string,
): Promise<void> {
  const { cbsSession } = getSdkContext(client);
  await cbsSession.negotiateClaim(audience, token, "servicebus.windows.net:sastoken");
}

/** Opens the client's connection. Until `signal` aborts, calls `onLost` if the connection drops. */
export async function connect(
  client: SdkClient,
  signal: AbortSignal,
  onLost: (cause: Error) => void,
): Promise<void> {
  const context = getSdkContext(client);
  await context.readyToOpenLink();
  signal.throwIfAborted();
  const amqpConnection = context.connection._connection;
  await context.cbsSession.init();
  signal.throwIfAborted();
  // A settlement and the next credit are two small writes. Disable Nagle's algorithm, so that the
  // second does not wait for the TCP acknowledgement of the first.
  amqpConnection.socket?.setNoDelay?.(true);
  // Accepting or releasing a session briefly adds a listener, so lift Node's listener limit.
  amqpConnection.setMaxListeners(0);
  const listener: AmqpListener = ({ error }) =>
    onLost(asError(error ?? "the connection was closed"));
  for (const event of ["disconnected", "connection_close"]) {
    amqpConnection.on(event, listener);
    signal.addEventListener("abort", () => amqpConnection.off(event, listener));
  }
}

export interface LivenessProbe {
  /** Returns the number of chunks that the socket has received so far. */
  received(): number;
  /** Provokes a reply by opening and closing an AMQP session, which requires no permission. */
  ping(): void;
}

/** Starts counting the traffic that a client receives. Call it before the client connects. */
export function installLivenessProbe(client: SdkClient): LivenessProbe {
  const amqpConnection = getSdkContext(client).connection._connection;
  requireMembers(amqpConnection.input, amqpConnection.create_session);
  const originalInput = amqpConnection.input.bind(amqpConnection);
  let chunkCount = 0;
  amqpConnection.input = (bytes) => {
    chunkCount++;
    originalInput(bytes);
  };
  const ping = (): void => {
    const session = amqpConnection.create_session();
    session.on("session_open", () => session.close());
    // Without a listener, rhea would emit this event on the connection instead.
    session.on("session_close", () => {});
    session.begin();
  };
  return { received: () => chunkCount, ping };
}

/** Destroys a client's socket and timers, without waiting for the service to respond. */
export function destroyClient(client: SdkClient, cause: Error): void {
  const context = getSdkContext(client);
  // Prevent pending SDK calls from opening a new connection.
  context.isConnectionClosing = () => true;
  const managementLinks = Object.values(context.managementClients).map(({ link }) => link);
  for (const link of [context.cbsSession._cbsSenderReceiverLink, ...managementLinks]) {
    for (const request of link?._responsesMap.values() ?? []) {
      request.cleanupBeforeResolveOrReject();
      request.reject(cause);
    }
  }
  const amqpConnection = context.connection._connection;
  // Otherwise a close frame from the service would make rhea restart its idle timer.
  amqpConnection.local.open.idle_time_out = 0;
  // Opening a link takes several steps. A step that starts after the disconnect never learns of it,
  // and its timer would keep the process alive for a minute.
  amqpConnection.options.operationTimeoutInSeconds = 0;
  if (amqpConnection.socket !== undefined) {
    amqpConnection.abort_socket(amqpConnection.socket);
    amqpConnection.socket.on("error", () => {}); // An error event without a listener would throw.
  }
  client.close().catch(() => {});
}

/**
 * Calls `onDetached` when the service detaches a sender's link. The SDK only logs the detach, and
 * lets each pending send time out.
 */
export function onSenderDetached(sender: Sender, onDetached: (cause: Error) => void): void {
  const { _sender } = sender as unknown as {
    _sender: { link?: object; _onAmqpError(event: { sender?: DetachedSender }): void };
  };
  requireMembers(_sender?._onAmqpError);
  _sender._onAmqpError = (event) => {
    // Confirm the detach now. Doing so after the AMQP session has ended is a protocol error.
    event.sender?._link.close();
    // The SDK never stores a link that the service refused, so it would leak the AMQP session.
    if (_sender.link === undefined) event.sender?._link.session.close();
    onDetached(toDetachError(event.sender?.error));
  };
}

/**
 * Returns the maximum size of one message on an attached sender. The SDK exposes only the maximum
 * size of a batch, which is lower on the premium tier.
 */
export function maxMessageBytesOf(sender: Sender): number | undefined {
  const { _sender } = sender as unknown as { _sender: { link?: { maxMessageSize?: number } } };
  return _sender.link?.maxMessageSize;
}

/**
 * Calls `onDetached` when the service detaches a session's link. The SDK would let a pending
 * settlement wait for a minute.
 */
export function onSessionDetached(receiver: Receiver, onDetached: () => void): void {
  const session = (receiver as ReceiverInternals)._messageSession;
  // `_onError` is not set yet, so check for `_notifyError`, which calls it.
  requireMembers(session?._notifyError, session?._deliveryDispositionMap);
  session!._onError = onDetached;
}

/** Passes a session's messages to `onMessage`. The caller grants credit on the returned link. */
export function listenToSession(
  receiver: Receiver,
  onMessage: (message: ReceivedMessage) => void,
): CreditLink {
  const session = (receiver as ReceiverInternals)._messageSession;
  requireMembers(session?._batchingReceiverLite?._createServiceBusMessage);
  const { link, _batchingReceiverLite: messageFactory } = session!;
  link.on("message", (event) => onMessage(messageFactory._createServiceBusMessage(event)));
  return link;
}

/**
 * Returns a message's size on the wire, in bytes. The SDK encodes the message when it is added to a
 * scratch batch with no size limit. The batch's own size would also include the batch envelope.
 */
export function encodedSize(emptyBatch: Batch, message: NativeMessage): number {
  const { constructor: BatchClass, _context } = emptyBatch as unknown as {
    constructor: new (
      context: unknown,
      maxBytes: number,
    ) => Batch & { _encodedMessages: Uint8Array[] };
    _context: unknown;
  };
  const scratchBatch = new BatchClass(_context, Infinity);
  scratchBatch.tryAddMessage(message);
  return scratchBatch._encodedMessages[0]!.length;
}

/**
 * Returns a view of a message that the SDK settles by lock token, on the management link. The
 * receiving link accepts only one settlement per delivery, even if the service refused the first.
 */
export function byLockToken(receiver: Receiver, message: ReceivedMessage): ReceivedMessage {
  const isSessionReceiver = (receiver as ReceiverInternals)._messageSession !== undefined;
  return Object.create(message, {
    // The SDK reads `delivery.link` to find the receiving link, so hide it.
    delivery: { value: {} },
    sessionId: { value: isSessionReceiver ? message.sessionId : undefined },
  });
}

/**
 * Requeues a message with the AMQP outcome `released`, for which the SDK has no method. There is no
 * timeout: the promise stays pending until the service answers or the receiver closes.
 */
export function releaseMessage(receiver: Receiver, message: ReceivedMessage): Promise<void> {
  const { delivery } = message as unknown as { delivery: { id: number; release(): void } };
  return new Promise((resolve, reject) => {
    const sdkLink = (receiver as ReceiverInternals)._streamingReceiver!;
    sdkLink._deliveryDispositionMap.set(delivery.id, { resolve, reject });
    delivery.release();
  });
}

/** Receives the events of a link opened by {@linkcode attachWithoutCredit}. */
export interface LinkListener {
  attached(link: CreditLink): void;
  message(message: ReceivedMessage): void;
  failed(cause: Error): void;
}

/**
 * Opens a receiver's link, and leaves flow control to the caller: the SDK is patched so that it
 * does not grant credit, drain the link or reattach it.
 */
export function attachWithoutCredit(
  receiver: Receiver,
  abortSignal: AbortSignal,
  listener: LinkListener,
): void {
  receiver.subscribe({
    processMessage: listener.message,
    processError: ({ error }: { error: Error }) => listener.failed(error),
    postInitialize: () => {
      // The service refuses a link by attaching without a source, then detaching with the error.
      if (streamingReceiver.link?.source?.address) listener.attached(streamingReceiver.link);
      return Promise.resolve();
    },
  }, { autoCompleteMessages: false, abortSignal });
  const streamingReceiver = (receiver as ReceiverInternals)._streamingReceiver!;
  const creditHelper = streamingReceiver?._receiverHelper;
  requireMembers(
    creditHelper?.addCredit,
    creditHelper?.drain,
    streamingReceiver?.onDetached,
    streamingReceiver?._deliveryDispositionMap,
  );
  creditHelper.drain = () => {};
  creditHelper.addCredit = () => {};
  streamingReceiver.onDetached = (error) => Promise.resolve(listener.failed(toDetachError(error)));
}

/** Closes a receiver and rejects its pending settlements, whose timers keep the process alive. */
export async function closeReceiver(receiver: Receiver, cause: Error): Promise<void> {
  const { _messageSession, _streamingReceiver } = receiver as ReceiverInternals;
  const sdkLink = (_messageSession ?? _streamingReceiver)!;
  for (const { timer, reject } of sdkLink._deliveryDispositionMap.values()) {
    clearTimeout(timer);
    reject(cause);
  }
  // If the service has detached the link, confirm the detach now. rhea would do so in a later tick,
  // when the SDK may already have ended the AMQP session. That would be a protocol error, which
  // closes the connection and loses all its locks.
  const amqpLink = sdkLink.link?._link;
  if (amqpLink?.is_remote_open() === false) amqpLink.close();
  // Close the link directly. If the connection is down, `receiver.close()` leaks its token timer.
  await sdkLink.close().catch(() => {});
}

/** Wraps a sequence number for the SDK's peek, which expects a `Long` (npm package `long`). */
export function asLong(value: bigint): object {
  const bytes = new Uint8Array(8);
  new DataView(bytes.buffer).setBigInt64(0, value);
  return { __isLong__: true, toBytesBE: () => bytes };
}

function toDetachError(error: AmqpError | undefined): Error {
  const message = error?.description ?? "the service detached the link";
  return Object.assign(new Error(message), { code: error?.condition });
}
