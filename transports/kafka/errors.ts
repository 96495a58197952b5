/**
 * Classifies the errors of Kafka brokers and of both client libraries, kafkajs and
 * `@platformatic/kafka`. Callers need to know two things:
 *
 * - Did a failed write store anything? An attempt that the broker _refused_, or that was never
 *   sent, stored nothing. After any other failure, the outcome is _uncertain_.
 * - Can a retry help? A _temporary_ error should clear up soon, and a _fatal_ error will not.
 *
 * The libraries wrap the broker's error in errors of their own, so most checks search the whole
 * chain of causes. The sets below contain Kafka's protocol error names. This file also defines the
 * errors that the client adapters throw, and `whenReady`, which retries temporary errors.
 *
 * @module
 */

import {
  BabelQueueError,
  type Clock,
  ConnectionError,
  messageOf,
  tlsFailure,
} from "@bq/core/transport";
import type { OutgoingRecord, TopicPartition } from "./client.ts";

const TOO_LARGE_ERRORS: ReadonlySet<string> = new Set([
  "MESSAGE_TOO_LARGE",
  "RECORD_LIST_TOO_LARGE",
]);

/** Refusals that one record may cause for its whole batch. Other refusals concern the topic. */
const BAD_RECORD_ERRORS: ReadonlySet<string> = new Set([
  ...TOO_LARGE_ERRORS,
  "INVALID_RECORD",
  "INVALID_TIMESTAMP",
]);

/** Errors for a missing ACL. A producer with write access to no topic gets the `CLUSTER_` error. */
const AUTHORIZATION_ERRORS: ReadonlySet<string> = new Set([
  "GROUP_AUTHORIZATION_FAILED",
  "TOPIC_AUTHORIZATION_FAILED",
  "CLUSTER_AUTHORIZATION_FAILED",
]);

/** Errors which prove that the affected partition stored nothing of the batch. */
const WRITE_REFUSED_ERRORS: ReadonlySet<string> = new Set([
  ...BAD_RECORD_ERRORS,
  "INVALID_TOPIC_EXCEPTION",
  "UNKNOWN_TOPIC_OR_PARTITION",
  "TOPIC_AUTHORIZATION_FAILED",
  "CLUSTER_AUTHORIZATION_FAILED",
  "POLICY_VIOLATION",
  "UNSUPPORTED_FOR_MESSAGE_FORMAT",
]);

/** The numeric protocol codes of `WRITE_REFUSED_ERRORS`, plus 19 for `NOT_ENOUGH_REPLICAS`. */
const REFUSED_CODES: ReadonlySet<number> = new Set([3, 10, 17, 18, 19, 29, 31, 32, 43, 44, 87]);

const OUT_OF_RANGE_ERRORS: ReadonlySet<string> = new Set(["OFFSET_OUT_OF_RANGE"]);

/** Errors that a retry cannot fix. */
const FATAL_ERRORS: ReadonlySet<string> = new Set([
  "SASL_AUTHENTICATION_FAILED",
  "UNSUPPORTED_SASL_MECHANISM",
  "ILLEGAL_SASL_STATE",
  ...AUTHORIZATION_ERRORS,
  "INVALID_GROUP_ID",
  "INVALID_SESSION_TIMEOUT",
  "SECURITY_DISABLED",
]);

/** Errors that a commit gets if the group is rebalancing, or has rebalanced without the member. */
const REBALANCE_ERRORS: ReadonlySet<string> = new Set([
  "REBALANCE_IN_PROGRESS",
  "ILLEGAL_GENERATION",
  "UNKNOWN_MEMBER_ID",
  "FENCED_INSTANCE_ID",
  "STALE_MEMBER_EPOCH",
  "FENCED_MEMBER_EPOCH",
]);

/** Errors that occur while a broker starts, a new topic propagates or a leader changes. */
const TEMPORARY_ERRORS: ReadonlySet<string> = new Set([
  "GROUP_LOAD_IN_PROGRESS",
  "GROUP_COORDINATOR_NOT_AVAILABLE",
  "NOT_COORDINATOR_FOR_GROUP",
  "COORDINATOR_LOAD_IN_PROGRESS",
  "COORDINATOR_NOT_AVAILABLE",
  "NOT_COORDINATOR",
  "UNKNOWN_TOPIC_OR_PARTITION",
  "LEADER_NOT_AVAILABLE",
  "NOT_LEADER_FOR_PARTITION",
  "NOT_LEADER_OR_FOLLOWER",
  "FENCED_LEADER_EPOCH",
  "UNKNOWN_LEADER_EPOCH",
  "REPLICA_NOT_AVAILABLE",
  "OFFSET_NOT_AVAILABLE",
  "KAFKA_STORAGE_ERROR",
]);

const UNKNOWN_TOPIC_ERRORS: ReadonlySet<string> = new Set(["UNKNOWN_TOPIC_OR_PARTITION"]);

/** Errors with which a cluster refuses a new topic's settings, such as an unlimited retention. */
const REFUSED_SETTINGS_ERRORS: ReadonlySet<string> = new Set([
  "POLICY_VIOLATION",
  "INVALID_CONFIG",
]);

const EXISTING_TOPIC_ERRORS: ReadonlySet<string> = new Set(["TOPIC_ALREADY_EXISTS"]);

/** One error under its names in kafkajs and in `@platformatic/kafka`. */
const NO_COORDINATOR_ERRORS: ReadonlySet<string> = new Set([
  "GROUP_COORDINATOR_NOT_AVAILABLE",
  "COORDINATOR_NOT_AVAILABLE",
]);

/** System error codes for an address that cannot be resolved or connected to. */
const UNREACHABLE_CODES: ReadonlySet<string | undefined> = new Set([
  "ECONNREFUSED",
  "ENOTFOUND",
  "EAI_AGAIN",
  "EHOSTUNREACH",
  "ENETUNREACH",
]);

/** A join fails with this error if the member and its group share no partition assigner. */
const NO_COMMON_ASSIGNER_ERRORS: ReadonlySet<string> = new Set(["INCONSISTENT_GROUP_PROTOCOL"]);

/**
 * Advice for a member that shares no partition assigner with its group. Plain kafkajs offers only
 * its own assigner, which this transport does not offer, because a group leader that uses it
 * assigns only the topics that the leader itself subscribes to.
 */
const ASSIGNER_HINT =
  "; every member of the group must offer the partition assigner 'range' or 'roundrobin'. By " +
  "default, kafkajs (which the official Node SDK uses) offers neither. Set " +
  "'partitionAssigners' on the group's kafkajs consumers, as shown in " +
  "docs/reference/other-languages.md#a-kafka-group-with-kafkajs";

const UNSUPPORTED_MECHANISM_ERRORS: ReadonlySet<string> = new Set(["UNSUPPORTED_SASL_MECHANISM"]);

/** Advice for a login whose SASL mechanism the broker does not offer. */
const MECHANISM_HINT =
  "; choose a mechanism that the broker offers, for example with 'sasl=scram-sha-512' in the " +
  "URL's query, or with 'saslMechanism' (or your own client's SASL options). The default " +
  "is 'plain'";

const MAX_CAUSE_DEPTH = 8;

/** Returns the innermost non-empty error message, because clients wrap the broker's error. */
export function textOf(error: unknown): string {
  let innermostMessage = messageOf(error);
  for (const { message } of listCauses(error)) if (message !== "") innermostMessage = message;
  return innermostMessage;
}

/** Returns true if the error shows that the broker refused the write, or that it was never sent. */
export function provesNothingWritten(error: unknown): boolean {
  return hasProtocolError(error, WRITE_REFUSED_ERRORS) || isUnknownTopic(error) ||
    isNoLeader(error) || isProducerStartFailure(error) ||
    // kafkajs throws this before sending, if it does not have the compression codec.
    hasErrorNamed(error, "KafkaJSNotImplemented");
}

/** Returns true if a partition's error code in a produce response means that it stored nothing. */
export function isRefusedCode(code: number | undefined): boolean {
  return code !== undefined && REFUSED_CODES.has(code);
}

export function isProducerStartFailure(error: unknown): boolean {
  return listCauses(error).some((cause) => cause instanceof UnsentError);
}

/**
 * Returns true if the record may have been stored even though the error looks like a refusal. Check
 * this first, because {@linkcode provesNothingWritten} can be true for the same error.
 */
export function mayBeWrittenDespite(error: unknown): boolean {
  return error instanceof InDoubtError || isLeaderLost(error);
}

export function isTooLarge(error: unknown): boolean {
  return hasProtocolError(error, TOO_LARGE_ERRORS);
}

export function isNoLeader(error: unknown): boolean {
  return listCauses(error).some((cause) => cause instanceof NoLeaderError) || isLeaderLost(error);
}

/** Returns true if a partition lost its leader during a write. The record may have been stored. */
function isLeaderLost(error: unknown): boolean {
  return listCauses(error).some((cause) =>
    cause instanceof NoLeaderError
      ? cause.mayBeWritten
      // @platformatic/kafka throws this if the leader disappears after the client has looked it up.
      : cause.message.startsWith("Cannot get a connection: the broker is not")
  );
}

/** Returns true if a single record may have caused the broker to refuse the whole batch. */
export function isBadRecord(error: unknown): boolean {
  return hasProtocolError(error, BAD_RECORD_ERRORS);
}

/**
 * Returns true if a requested offset is not in the partition. Its records may have been deleted, or
 * the offset may belong to an earlier topic with the same name.
 */
export function isOutOfRange(error: unknown): boolean {
  return hasProtocolError(error, OUT_OF_RANGE_ERRORS);
}

/** Returns true if the group is rebalancing, or has rebalanced without this member. */
export function isRebalanceError(error: unknown): boolean {
  return hasProtocolError(error, REBALANCE_ERRORS);
}

/** A temporary failure, such as a partition with no leader. {@linkcode whenReady} retries it. */
export class NotYetError extends ConnectionError {}

/** Returns true if the same request is likely to succeed soon. */
export function isTemporary(error: unknown): boolean {
  return error instanceof NotYetError || hasProtocolError(error, TEMPORARY_ERRORS) ||
    isUnknownTopic(error);
}

export function isUnknownTopic(error: unknown): boolean {
  return hasProtocolError(error, UNKNOWN_TOPIC_ERRORS) ||
    // @platformatic/kafka drops the protocol error name, and keeps only a message.
    listCauses(error).some(({ code, message }) =>
      code === "PLT_KFK_USER" && message.startsWith("Unknown topic")
    );
}

export function isExistingTopic(error: unknown): boolean {
  return hasProtocolError(error, EXISTING_TOPIC_ERRORS);
}

/**
 * Names the broker setting that may have caused `error`, if there is one. These two mistakes are
 * common with a single broker in a container, and both let the first connection succeed.
 */
export function brokerSettingAdvice(error: unknown): string | undefined {
  if (listCauses(error).some(isUnreachable)) {
    return "if the broker is running, check that its 'advertised.listeners' names an address " +
      "that this client can reach";
  }
  const hasNoCoordinator = hasProtocolError(error, NO_COORDINATOR_ERRORS) ||
    hasErrorNamed(error, "KafkaJSGroupCoordinatorNotFound");
  if (!hasNoCoordinator) return undefined;
  return "if this persists, check that the broker's 'offsets.topic.replication.factor' (3 by " +
    "default) does not exceed the number of brokers";
}

/** Both clients report a timeout while connecting only in the error's message. */
function isUnreachable({ code, message }: ClientError): boolean {
  return UNREACHABLE_CODES.has(code) || /^Connection (timeout|to \S+ timed out)/.test(message);
}

/**
 * Wraps a client or broker error in a `ConnectionError`, with advice for common mistakes. The
 * result is `fatal` if a retry cannot help. A `ConnectionError` is returned unchanged.
 *
 * @param action What failed, for example `receive from 'orders'`.
 */
export function toConnectionError(action: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const handshakeError = toTlsError(action, error);
  if (handshakeError !== undefined) return handshakeError;
  const isNetworkDenied = listCauses(error).some(isDeniedByDeno);
  const refusedAddress = isNetworkDenied ? undefined : findRefusedAddress(error);
  // Connecting uses the addresses that the user gave, so the broker's settings are not the cause.
  const advice = action.startsWith("connect to Kafka") ? undefined : brokerSettingAdvice(error);
  if (refusedAddress !== undefined) {
    return new ConnectionError(
      `Cannot ${action}: ${refusedAddress} refused the connection; ` +
        (advice ?? "is a broker listening there?"),
      { cause: error },
    );
  }
  const fatal = isNetworkDenied || hasProtocolError(error, FATAL_ERRORS) ||
    listCauses(error).some(isLoginRejected) ||
    listCauses(error).some(({ code }) => code === "PLT_KFK_AUTHENTICATION");
  const hint = clientSettingHint(error) ?? (advice === undefined ? "" : `; ${advice}`);
  return new ConnectionError(`Cannot ${action}: ${textOf(error)}${hint}`, { cause: error, fatal });
}

/** Returns the advice for an error that a client's setting has caused, if there is any. */
function clientSettingHint(error: unknown): string | undefined {
  if (hasProtocolError(error, NO_COMMON_ASSIGNER_ERRORS)) return ASSIGNER_HINT;
  if (hasProtocolError(error, UNSUPPORTED_MECHANISM_ERRORS)) return MECHANISM_HINT;
  return undefined;
}

/** Returns true if a client adapter rejected an option, which a retry cannot fix. */
export function isInvalidOptionError(error: unknown): boolean {
  return error instanceof BabelQueueError && error.code === "invalid_option";
}

const TLS_HINTS = {
  certificate: "the certificate is not trusted. In 'clientOptions.ssl' (or your own client's TLS " +
    "options), set 'ca' to the CA certificate. If the host name does not match, set " +
    "'servername' to the name on the certificate",
  noTls: "the port does not speak TLS",
} as const;

export function isTlsFailure(error: unknown): boolean {
  return listCauses(error).some((cause) => tlsFailure(cause) !== undefined);
}

/** Returns the `ConnectionError` for a failed TLS handshake, or undefined for any other failure. */
function toTlsError(action: string, cause: unknown): ConnectionError | undefined {
  for (const error of listCauses(cause)) {
    const message = `Cannot ${action}: ${error.message}`;
    const failureKind = tlsFailure(error);
    if (failureKind !== undefined) {
      return new ConnectionError(`${message}; ${TLS_HINTS[failureKind]}`, { cause, fatal: true });
    }
    // A port without TLS closes the socket during the handshake. But so does a broker that is
    // shutting down, so this error is not fatal.
    if (error.message.includes("before secure TLS connection")) {
      return new ConnectionError(`${message}; does the port speak TLS?`, { cause });
    }
  }
  return undefined;
}

/**
 * Returns true if the broker rejected a kafkajs login. kafkajs uses the same error class when the
 * connection merely breaks during the login, so those cases are excluded by their message.
 */
function isLoginRejected({ name, message }: ClientError): boolean {
  return name === "KafkaJSSASLAuthenticationError" &&
    !/failed: (Closed connection|Connection (error|timeout)|Not connected|Request .* timed out)/
      .test(message);
}

/**
 * Returns the address of the broker that refused a TCP connection, or `"the broker"` if the error
 * does not name it. Returns undefined if no connection was refused.
 */
function findRefusedAddress(error: unknown): string | undefined {
  const causes = listCauses(error);
  if (!causes.some(({ code }) => code === "ECONNREFUSED")) return undefined;
  for (const { broker, message } of causes) {
    if (typeof broker === "string") return broker;
    // Otherwise search the message for an IPv4 `address:port`, or for a `host:port`.
    const [, address] = /\b((?:\d+\.){3}\d+:\d+)\b/.exec(message) ??
      /Connection to (\S+:\d+) failed/.exec(message) ?? [];
    if (address !== undefined) return address;
  }
  return "the broker";
}

/** Returns true if Deno denied network access. The permission will not change between retries. */
function isDeniedByDeno({ name, message }: ClientError): boolean {
  return name === "NotCapable" || message.includes("--allow-net");
}

/** The fields by which errors of the runtime and the client libraries are recognized. */
interface ClientError {
  readonly message: string;
  /** Set by kafkajs: the address of the broker involved. */
  readonly broker?: unknown;
  readonly name?: string;
  /** Set by kafkajs: the protocol error name. */
  readonly type?: string;
  /** Set by `@platformatic/kafka`: the protocol error name. */
  readonly apiId?: string;
  /** A system code such as `ECONNREFUSED`, or a `PLT_KFK_` code of `@platformatic/kafka`. */
  readonly code?: string;
}

/** Lists an error and its nested `cause` and `errors`, breadth first. Skips non-`Error` values. */
function listCauses(error: unknown): ClientError[] {
  const causes: ClientError[] = [];
  let valuesAtDepth: unknown[] = [error];
  for (let depth = 0; depth < MAX_CAUSE_DEPTH && valuesAtDepth.length > 0; depth++) {
    const errors = valuesAtDepth.filter((value) => value instanceof Error);
    causes.push(...errors as unknown as ClientError[]);
    valuesAtDepth = errors.flatMap((parent) => [
      (parent as Error).cause,
      ...((parent as { errors?: unknown[] }).errors ?? []),
    ]);
  }
  return causes;
}

function hasProtocolError(error: unknown, errorNames: ReadonlySet<string>): boolean {
  return listCauses(error).some(({ type, apiId }) =>
    errorNames.has(type ?? "") || errorNames.has(apiId ?? "")
  );
}

function hasErrorNamed(error: unknown, name: string): boolean {
  return listCauses(error).some((cause) => cause.name === name);
}

const DEFAULT_READY_TIMEOUT_MS = 15_000;
const READY_RETRY_INTERVAL_MS = 100;

export interface ReadyOptions {
  /** How long to keep retrying. The default is 15 seconds. */
  readonly timeoutMs?: number;
  /** Stops the retries. It does not cancel a request that is in flight. */
  readonly signal?: AbortSignal;
}

/**
 * Runs `request`, and retries it while the cluster is not ready: a broker has just started, a
 * partition is changing its leader, or a topic was just created.
 *
 * @throws The last temporary error after the timeout or an abort, and any other error immediately.
 */
export async function whenReady<T>(
  clock: Clock,
  request: () => Promise<T>,
  { timeoutMs = DEFAULT_READY_TIMEOUT_MS, signal }: ReadyOptions = {},
): Promise<T> {
  const deadlineMs = clock.elapsed() + timeoutMs;
  for (;;) {
    try {
      return await request();
    } catch (error) {
      if (!isTemporary(error) || clock.elapsed() >= deadlineMs) throw error;
      await clock.sleep(READY_RETRY_INTERVAL_MS, signal);
      if (signal?.aborted) throw error;
    }
  }
}

export class NoLeaderError extends BabelQueueError {
  /** kafkajs reads this flag. Without it, kafkajs would keep retrying for about ten seconds. */
  readonly retriable: boolean = false;
  /** True if the leader was lost during a write, so that the record may have been stored. */
  readonly mayBeWritten: boolean;

  /** @param action What failed, for example `write to`. */
  constructor(action: string, { topic, partition }: TopicPartition, mayBeWritten = false) {
    super(
      "publish_failed",
      `Cannot ${action} partition ${partition} of '${topic}': it has no leader`,
    );
    this.mayBeWritten = mayBeWritten;
  }
}

/** No producer could be started, so nothing was sent. */
export class UnsentError extends Error {
  constructor(cause: unknown) {
    super("no producer could be started", { cause });
  }
}

/**
 * A write was refused, but the record may still have been stored: either by an earlier attempt of
 * the client, or because the refusal concerned another partition in the same request.
 */
export class InDoubtError extends Error {
  constructor(cause: unknown) {
    super("the record may have been written", { cause });
  }
}

/** Returns true if the broker denied the request because the Kafka user is missing an ACL. */
export function isNotAuthorized(error: unknown): boolean {
  return hasProtocolError(error, AUTHORIZATION_ERRORS);
}

/** Returns true if the cluster does not allow the settings of a topic that was to be created. */
export function refusesSettings(error: unknown): boolean {
  return hasProtocolError(error, REFUSED_SETTINGS_ERRORS);
}

/** Names the ACLs that a write needs if `error` is an authorization error. Otherwise undefined. */
export function missingAclAdvice(error: unknown, topic: string): string | undefined {
  if (!isNotAuthorized(error)) return undefined;
  return `the user needs the right Write on the topic '${topic}', and before Kafka 2.8 IdempotentWrite on the cluster`;
}

/** Advice for the error message about a topic that does not exist. */
export const CREATE_TOPIC_ADVICE: string =
  "create it, for instance with createTopics() of @bq/kafka (@bq/core/kafka if installed from git)";

/** Some records of a batch failed, and the others were written. */
export class PartialWriteError extends Error {
  /** Maps each failed record to its error. The error shows whether the record may be stored. */
  readonly left: ReadonlyMap<OutgoingRecord, unknown>;

  constructor(unwritten: ReadonlyMap<OutgoingRecord, unknown>) {
    super(`${unwritten.size} records of a batch were not written`);
    this.left = unwritten;
  }
}
