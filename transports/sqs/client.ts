/**
 * The structural interface of an SQS client, the requests of the transport, and the adapter for the SDK.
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
import { statusOf, unreachable, UnsentError } from "./errors.ts";
import { FetchHandler } from "./connecting/fetch_handler.ts";

/**
 * The part of an `SQSClient` of `@aws-sdk/client-sqs` that the transport uses. It is structural, so
 * that every version 3 and a wrapped client fit.
 */
export interface SqsClient {
  /** Sends a command of `@aws-sdk/client-sqs`. */
  send(command: object, options?: { readonly abortSignal?: AbortSignal }): Promise<unknown>;
  /** Closes idle connections. The transport destroys only its own client. */
  destroy?(): void;
}

/** A message attribute. */
export interface Attribute {
  readonly DataType?: string | undefined;
  readonly StringValue?: string | undefined;
  readonly BinaryValue?: Uint8Array | undefined;
}

/** A received message. */
export interface ReceivedMessage {
  readonly Body?: string;
  readonly MessageId: string;
  readonly ReceiptHandle: string;
  readonly Attributes?: Readonly<Record<string, string>>;
  readonly MessageAttributes?: Readonly<Record<string, Attribute>>;
}

/** A message to send. */
export interface OutgoingMessage {
  readonly MessageBody: string;
  readonly MessageAttributes: Readonly<Record<string, Attribute>>;
  readonly MessageSystemAttributes?: { readonly AWSTraceHeader: Attribute };
  readonly DelaySeconds?: number;
  readonly MessageGroupId?: string;
  readonly MessageDeduplicationId?: string;
}

/** A refused entry of a batch request. */
export interface FailedEntry {
  readonly Id?: string;
  readonly Code?: string;
  readonly Message?: string;
  readonly SenderFault?: boolean;
}

/** The answer to a batch request. */
export interface BatchAnswer {
  readonly Successful?: readonly { readonly Id?: string }[];
  readonly Failed?: readonly FailedEntry[];
}

type OfQueue<Input> = Input & { readonly QueueUrl: string };

/** The fields of one entry, for each batch request. */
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

type BatchCall = [OfQueue<{ readonly Entries: readonly { readonly Id: string }[] }>, BatchAnswer];

/** The input and the output of each request. */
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
    OfQueue<{ readonly AttributeNames: readonly string[] }>,
    { readonly Attributes?: Readonly<Record<string, string>> },
  ];
  readonly CreateQueue: [
    { readonly QueueName: string; readonly Attributes: Readonly<Record<string, string>> },
    { readonly QueueUrl?: string },
  ];
  readonly ReceiveMessage: [
    OfQueue<{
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

/** Follows a request until it leaves. A client that cannot tell calls neither function. */
export interface Progress {
  /** The request waits for credentials and its signature. */
  preparing(): void;
  /** The request leaves now, unless this throws. */
  leaving(): void;
}

/** Sends a request. It signs again, once, when a refusal shows that the local clock is off. */
export type Call = <Name extends keyof Calls>(
  name: Name,
  input: Calls[Name][0],
  signal: AbortSignal,
  progress?: Progress,
) => Promise<Calls[Name][1]>;

/** The adapter for a client. */
export interface ClientInUse {
  readonly call: Call;
  /** False for fixed credentials: an expired token stays expired. */
  readonly renews: boolean;
  /** Returns how far the clock of SQS is ahead, in milliseconds, as far as the client knows. */
  skewMs(): number;
  /** Returns the address to which the last `GetQueueUrl` went, without a final slash. */
  endpoint?(): string | undefined;
  /** Destroys the client, unless it is the user's. */
  destroy(): void;
}

/** The user's client, or the options of a new one. */
export interface ClientSetup {
  readonly client: SqsClient | undefined;
  readonly clientOptions: object;
  readonly credentials: AwsCredentialsOption | undefined;
  readonly region: string | undefined;
  readonly endpoint: string | undefined;
}

type Handler = (request: unknown) => Promise<unknown>;

/** The target of an HTTP request of the SDK. */
interface Target {
  readonly protocol: string;
  readonly hostname: string;
  readonly port?: number;
  readonly path: string;
}

/** A command of the SDK. */
interface Command {
  readonly middlewareStack: {
    add(middleware: (next: Handler) => Handler, options: { readonly step: string }): void;
  };
}

type Commands = Readonly<Record<string, new (input: object) => Command>>;

/** Adapts the user's client, or creates one. */
export async function useClient(options: ClientSetup): Promise<ClientInUse> {
  const module = await importClient(
    "@aws-sdk/client-sqs",
    () => import("@aws-sdk/client-sqs").catch(rethrow),
    "3",
  );
  const commands = module as unknown as Commands;
  const { client: given, region, endpoint, credentials, clientOptions } = options;
  const destroyed = new AbortController();
  const client: SqsClient = given ?? new module.SQSClient({
    ...(region === undefined ? {} : { region }),
    ...(endpoint === undefined ? {} : { endpoint }),
    ...(credentials === undefined ? {} : {
      // Without an expiration the SDK would keep the first result and miss a rotation.
      credentials: async () =>
        ({
          expiration: new Date(0),
          ...await currentCredentials(credentials, destroyed.signal),
        }) as never,
    }),
    // The transport retries, within the timeout of a publish or within a lease.
    maxAttempts: 1,
    requestHandler: new FetchHandler(),
    // The default reads the version of the operating system, which needs a permission on Deno.
    defaultUserAgentProvider: () => Promise.resolve([["bq-sqs"]]),
    ...clientOptions,
  });
  let hadCredentials = false;
  let lookedUpAt: Target | undefined;
  const send = async (
    mayRepeat: boolean,
    ...[name, input, signal, progress]: Parameters<Call>
  ): Promise<unknown> => {
    const command = new commands[`${name}Command`]!(input);
    // The user's client may send several times, or ignore the middleware; then `tries` stays unknown.
    let tries: number | undefined;
    before("initialize", command, () => {
      tries ??= 0;
      if (tries === 0) progress?.preparing();
    });
    before("deserialize", command, (target) => {
      hadCredentials = true;
      if (name === "GetQueueUrl") lookedUpAt = target;
      if (tries === 0) progress?.leaving();
      tries!++;
    });
    try {
      return await client.send(command, { abortSignal: signal });
    } catch (cause) {
      if (cause instanceof ConnectionError || signal.aborted) throw cause;
      if (tries === 0 && hadCredentials) {
        throw new UnsentError(`Cannot refresh the credentials: ${messageOf(cause)}`, { cause });
      }
      if (tries !== 1) throw cause;
      if (neverConnected(cause)) throw unreachable(cause);
      const corrected = Object(cause).$metadata?.clockSkewCorrected && statusOf(cause) < 500;
      if (corrected && mayRepeat) return await send(false, name, input, signal, progress);
      throw cause;
    }
  };
  return {
    call: (...request) => send(true, ...request) as never,
    renews: typeof credentials !== "object",
    skewMs: () => Number(Object(client).config?.systemClockOffset) || 0,
    endpoint: () => lookedUpAt && addressOf(lookedUpAt),
    destroy: () => {
      destroyed.abort();
      if (given === undefined) client.destroy?.();
    },
  };
}

function addressOf({ protocol, hostname, port, path }: Target): string {
  return `${protocol}//${hostname}${port ? `:${port}` : ""}${path.replace(/\/$/, "")}`;
}

/** Runs a function when a command reaches a step of the SDK. `deserialize` begins after the signature. */
function before(
  step: "initialize" | "deserialize",
  command: Command,
  run: (target: Target | undefined) => void,
): void {
  command.middlewareStack.add((next) => async (request) => {
    run(Object(request).request);
    return await next(request);
  }, { step });
}
