/**
 * Defines the SQS requests that the transport sends, and adapts the AWS SDK's client to send them.
 * `fetch/client.ts` implements the same adapter interface, `ClientAdapter`, without the SDK.
 *
 * @module
 */

import {
  ConnectionError,
  importClient,
  messageOf,
  neverConnected,
  rethrow,
} from "@bq/core/transport";
import { type AwsCredentialsOption, currentCredentials } from "./connecting/credentials.ts";
import { statusOf, unreachableError, UnsentError } from "./errors.ts";
import { FetchHandler } from "./connecting/fetch_handler.ts";
import { TRACE_ATTRIBUTE_PATTERN } from "./publishing/trace_headers.ts";

/**
 * The part of an `SQSClient` of `@aws-sdk/client-sqs` that the transport uses. The type is
 * structural, so that any 3.x client or a wrapper around one fits.
 */
export interface SqsClient {
  /** Sends a command of `@aws-sdk/client-sqs`. */
  send(command: object, options?: { readonly abortSignal?: AbortSignal }): Promise<unknown>;
  /** Closes idle connections. The transport calls this only on a client that it created. */
  destroy?(): void;
}

// The following types mirror the SQS API, and use its field names.

export interface Attribute {
  readonly DataType?: string | undefined;
  readonly StringValue?: string | undefined;
  readonly BinaryValue?: Uint8Array | undefined;
}

export interface ReceivedMessage {
  readonly Body?: string;
  readonly MessageId: string;
  readonly ReceiptHandle: string;
  readonly Attributes?: Readonly<Record<string, string>>;
  readonly MessageAttributes?: Readonly<Record<string, Attribute>>;
}

export interface OutgoingMessage {
  readonly MessageBody: string;
  readonly MessageAttributes: Readonly<Record<string, Attribute>>;
  readonly MessageSystemAttributes?: { readonly AWSTraceHeader: Attribute };
  readonly DelaySeconds?: number;
  readonly MessageGroupId?: string;
  readonly MessageDeduplicationId?: string;
}

export interface FailedEntry {
  readonly Id?: string;
  readonly Code?: string;
  readonly Message?: string;
  readonly SenderFault?: boolean;
}

/** The response to a batch request. Each entry succeeds or fails on its own. */
export interface BatchAnswer {
  readonly Successful?: readonly { readonly Id?: string }[];
  readonly Failed?: readonly FailedEntry[];
}

type WithQueueUrl<Input> = Input & { readonly QueueUrl: string };

/** The fields of one entry, for each kind of batch request. */
export interface BatchFields {
  readonly SendMessageBatch: OutgoingMessage;
  readonly DeleteMessageBatch: { readonly ReceiptHandle: string };
  readonly ChangeMessageVisibilityBatch: {
    readonly ReceiptHandle: string;
    readonly VisibilityTimeout: number;
  };
}

/** The name of a batch request. */
export type BatchAction = keyof BatchFields;

type BatchCall = [
  WithQueueUrl<{ readonly Entries: readonly { readonly Id: string }[] }>,
  BatchAnswer,
];

/** Maps the name of each request to its `[input, output]` types. */
export interface Calls extends Record<BatchAction, BatchCall> {
  readonly ListQueues: [
    { readonly MaxResults: number; readonly NextToken?: string },
    { readonly QueueUrls?: readonly string[]; readonly NextToken?: string },
  ];
  readonly GetQueueUrl: [
    { readonly QueueName: string; readonly QueueOwnerAWSAccountId?: string },
    { readonly QueueUrl: string },
  ];
  readonly GetQueueAttributes: [
    WithQueueUrl<{ readonly AttributeNames: readonly string[] }>,
    { readonly Attributes?: Readonly<Record<string, string>> },
  ];
  readonly CreateQueue: [
    { readonly QueueName: string; readonly Attributes: Readonly<Record<string, string>> },
    { readonly QueueUrl?: string },
  ];
  readonly ReceiveMessage: [
    WithQueueUrl<{
      readonly MaxNumberOfMessages: number;
      readonly WaitTimeSeconds: number;
      readonly VisibilityTimeout: number;
      readonly MessageAttributeNames: readonly string[];
      readonly MessageSystemAttributeNames: readonly string[];
      readonly ReceiveRequestAttemptId?: string;
    }>,
    { readonly Messages?: readonly ReceivedMessage[] },
  ];
}

/**
 * Callbacks from which a caller learns whether its request may have reached SQS. A user's client
 * that bypasses the SDK's middleware calls neither.
 */
export interface Progress {
  /** Called before the request gets its credentials and signature. Nothing is sent yet. */
  onPrepare(): void;
  /** Called just before the request is sent. Throwing cancels the request. */
  beforeSend(): void;
}

/** Sends a request. If SQS refuses it because of clock skew, it is signed and sent once more. */
export type Call = <Name extends keyof Calls>(
  name: Name,
  input: Calls[Name][0],
  signal: AbortSignal,
  progress?: Progress,
) => Promise<Calls[Name][1]>;

/** The interface through which the transport uses a client, with or without the SDK. */
export interface ClientAdapter {
  readonly call: Call;
  /** False for fixed credentials, whose session token cannot be replaced when it expires. */
  readonly canRenewCredentials: boolean;
  /** Returns the client's estimate of how far SQS's clock is ahead of the local one. */
  skewMs(): number;
  /** Returns the address that the last `GetQueueUrl` was sent to, without a trailing slash. */
  endpoint?(): string | undefined;
  /** Destroys the client, unless it is the user's. */
  destroy(): void;
}

/** The user's client, or the options for creating one. */
export interface ClientSetup {
  readonly client: SqsClient | undefined;
  readonly clientOptions: object;
  readonly credentials: AwsCredentialsOption | undefined;
  readonly region: string | undefined;
  readonly endpoint: string | undefined;
}

type SdkHandler = (request: unknown) => Promise<unknown>;

/** The URL parts of an HTTP request that the SDK has built. */
interface RequestTarget {
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
}

interface SdkCommand {
  readonly middlewareStack: {
    add(
      middleware: (next: SdkHandler) => SdkHandler,
      options: { readonly step: string; readonly priority: string },
    ): void;
  };
}

type CommandClasses = Readonly<Record<string, new (input: object) => SdkCommand>>;

/** Loads the SDK, and returns an adapter for the user's client or for a new one. */
export async function createClientAdapter(options: ClientSetup): Promise<ClientAdapter> {
  const sdk = await importClient(
    "@aws-sdk/client-sqs",
    // @ts-ignore: the client is optional, so its types may be missing
    () => import("@aws-sdk/client-sqs").catch(rethrow),
    "3",
  );
  const commandClasses = sdk as unknown as CommandClasses;
  const { client: userClient, region, endpoint, credentials, clientOptions } = options;
  const abortOnDestroy = new AbortController();
  const client: SqsClient = userClient ?? new sdk.SQSClient({
    ...(region === undefined ? {} : { region }),
    ...(endpoint === undefined ? {} : { endpoint }),
    ...(credentials === undefined ? {} : {
      // The SDK would cache credentials that have no `expiration` forever, and miss a rotation. So
      // such credentials are marked as already expired.
      credentials: async () =>
        ({
          expiration: new Date(0),
          ...await currentCredentials(credentials, abortOnDestroy.signal),
        }) as never,
    }),
    // The transport does its own retries, within a publish's timeout or a message's lease.
    maxAttempts: 1,
    requestHandler: new FetchHandler(),
    // The default provider reads the operating system's version, which needs a permission on Deno.
    defaultUserAgentProvider: () => Promise.resolve([["bq-sqs"]]),
    ...clientOptions,
  });
  let hasSignedAnyRequest = false;
  let lastLookupTarget: RequestTarget | undefined;
  const send = async (
    mayRetrySkew: boolean,
    ...[name, input, signal, progress]: Parameters<Call>
  ): Promise<unknown> => {
    const isPublish = name === "SendMessageBatch";
    const commandInput = isPublish && userClient !== undefined ? withCopiedEntries(input) : input;
    const command = new commandClasses[`${name}Command`]!(commandInput);
    // The number of HTTP requests sent for this command; a user's client may retry on its own.
    // It stays undefined if that client never runs the hooks below.
    let sendCount: number | undefined;
    if (isPublish) preserveTraces(command, commandInput);
    addStepHook("initialize", command, () => {
      sendCount ??= 0;
      if (sendCount === 0) progress?.onPrepare();
    });
    addStepHook("deserialize", command, (target) => {
      hasSignedAnyRequest = true;
      if (name === "GetQueueUrl") lastLookupTarget = target;
      if (sendCount === 0) progress?.beforeSend();
      sendCount!++;
    });
    try {
      return await client.send(command, { abortSignal: signal });
    } catch (cause) {
      if (cause instanceof ConnectionError || signal.aborted) throw cause;
      // This request was never sent, although an earlier one could be signed. Assume that
      // refreshing the credentials failed, and report that as temporary.
      if (sendCount === 0 && hasSignedAnyRequest) {
        throw new UnsentError(`Cannot refresh the credentials: ${messageOf(cause)}`, { cause });
      }
      // The cases below assume exactly one try. With more, an earlier one may have reached SQS.
      if (sendCount !== 1) throw cause;
      if (neverConnected(cause)) throw unreachableError(cause);
      // If SQS refused the request for clock skew, the SDK has corrected its clock from the
      // response, so a new signature may be accepted.
      const wasSkewCorrected = Object(cause).$metadata?.clockSkewCorrected && statusOf(cause) < 500;
      if (wasSkewCorrected && mayRetrySkew) return await send(false, name, input, signal, progress);
      throw cause;
    }
  };
  return {
    call: (...request) => send(true, ...request) as never,
    canRenewCredentials: typeof credentials !== "object",
    skewMs: () => Number(Object(client).config?.systemClockOffset) || 0,
    endpoint: () => lastLookupTarget && formatAddress(lastLookupTarget),
    destroy: () => {
      abortOnDestroy.abort();
      if (userClient === undefined) client.destroy?.();
    },
  };
}

/**
 * Copies a `SendMessageBatch` with its entries and their attributes. A user's middleware may edit
 * them in place, and would otherwise edit its own result again when the transport retries.
 */
function withCopiedEntries(input: object): object {
  const { Entries } = input as { Entries: readonly OutgoingMessage[] };
  return {
    ...input,
    Entries: Entries.map(({ MessageAttributes, MessageSystemAttributes, ...fields }) => ({
      ...fields,
      MessageAttributes: copyAttributes(MessageAttributes),
      ...(MessageSystemAttributes &&
        { MessageSystemAttributes: copyAttributes(MessageSystemAttributes) }),
    })),
  };
}

function copyAttributes(
  attributes: Readonly<Record<string, Attribute>>,
): Record<string, Attribute> {
  return Object.fromEntries(
    Object.entries(attributes).map(([name, attribute]) => [name, { ...attribute }]),
  );
}

/** An entry of a `SendMessageBatch`, and a copy of the attributes that the transport gave it. */
interface SavedEntry {
  readonly entry: { readonly MessageAttributes?: Record<string, Attribute> };
  readonly saved: Readonly<Record<string, Attribute>>;
}

/** The attributes that a trace may or may not have, in addition to `traceparent`. */
const OPTIONAL_TRACE_ATTRIBUTES: readonly string[] = ["tracestate", "baggage"];

/**
 * Makes each entry of a `SendMessageBatch` that has its own `traceparent` keep its trace.
 *
 * A batch mixes the messages of unrelated requests. But OpenTelemetry's instrumentation of the AWS
 * SDK writes the active trace and baggage into every entry before any middleware runs, and a user's
 * middleware may do the same. Suppressing tracing would also lose the SDK's spans.
 *
 * A user's middleware may also mask or remove an attribute, and that edit must reach SQS.
 * Attributes are restored in place, because the transport's own client retries with the same objects.
 */
function preserveTraces(command: SdkCommand, input: object): void {
  const { Entries } = input as { Entries: readonly SavedEntry["entry"][] };
  const tracedEntries = Entries.filter((entry) => entry.MessageAttributes?.["traceparent"])
    .map((entry): SavedEntry => ({ entry, saved: { ...entry.MessageAttributes } }));
  if (tracedEntries.length === 0) return;
  // The first hook runs before the client's middleware, and the second hook after it.
  addStepHook("initialize", command, () => tracedEntries.forEach(restoreAttributes), "high");
  addStepHook("initialize", command, () => tracedEntries.forEach(restoreReplacedTrace));
}

function restoreAttributes(
  { entry: { MessageAttributes: current = {} }, saved }: SavedEntry,
): void {
  for (const name of OPTIONAL_TRACE_ATTRIBUTES) delete current[name];
  Object.assign(current, saved);
}

/** Undoes a middleware's tracing, but not its removals or its edits of other attributes. */
function restoreReplacedTrace(
  { entry: { MessageAttributes: current = {} }, saved }: SavedEntry,
): void {
  // The middleware's propagator may write only a header of its own, and not `traceparent`. Any such
  // header contains the span id.
  const [, , spanId] = saved["traceparent"]!.StringValue?.split("-") ?? [];
  const isReplacedTrace = (name: string): boolean => {
    const ownValue = saved[name]?.StringValue;
    const isTrace = name === "traceparent" || (!!spanId && !!ownValue?.includes(spanId));
    return isTrace && current[name]?.StringValue !== ownValue;
  };
  const names = Object.keys(current);
  if (!names.some(isReplacedTrace)) return;
  for (const name of names) {
    if (!TRACE_ATTRIBUTE_PATTERN.test(name) && !isReplacedTrace(name)) continue;
    if (saved[name] !== undefined) current[name] = saved[name];
    else if (OPTIONAL_TRACE_ATTRIBUTES.includes(name)) delete current[name];
  }
}

function formatAddress({ protocol, hostname, port, path }: RequestTarget): string {
  return `${protocol}//${hostname}${port ? `:${port}` : ""}${path.replace(/\/$/, "")}`;
}

/**
 * Calls `hook` when a command reaches a step of the SDK's middleware. `initialize` is the first
 * step, and `deserialize` begins after the request is signed and before it is sent. Within a step
 * and a priority, the client's own middleware runs first.
 */
function addStepHook(
  step: "initialize" | "deserialize",
  command: SdkCommand,
  hook: (target: RequestTarget | undefined) => void,
  priority: "high" | "normal" = "normal",
): void {
  command.middlewareStack.add((next) => async (request) => {
    hook(Object(request).request);
    return await next(request);
  }, { step, priority });
}
