/**
 * Classifies Kafka errors and client errors: refused, uncertain, fatal or transient.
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

/** Refusals of a record that is too large. */
const TOO_LARGE: ReadonlySet<string> = new Set(["MESSAGE_TOO_LARGE", "RECORD_LIST_TOO_LARGE"]);

/** Refusals that one record of a batch may be the cause of; any other is about the topic, and meets all. */
const ABOUT_A_RECORD: ReadonlySet<string> = new Set([
  ...TOO_LARGE,
  "INVALID_RECORD",
  "INVALID_TIMESTAMP",
]);

/** Refusals of a user. The one about the cluster meets a producer that may write to no topic. */
const NOT_AUTHORIZED: ReadonlySet<string> = new Set([
  "GROUP_AUTHORIZATION_FAILED",
  "TOPIC_AUTHORIZATION_FAILED",
  "CLUSTER_AUTHORIZATION_FAILED",
]);

/** Answers of the broker after which nothing of a batch was written to the partition that they are about. */
const REFUSED: ReadonlySet<string> = new Set([
  ...ABOUT_A_RECORD,
  "INVALID_TOPIC_EXCEPTION",
  "UNKNOWN_TOPIC_OR_PARTITION",
  "TOPIC_AUTHORIZATION_FAILED",
  "CLUSTER_AUTHORIZATION_FAILED",
  "POLICY_VIOLATION",
  "UNSUPPORTED_FOR_MESSAGE_FORMAT",
]);

/** The numbers of those answers in the protocol, and of NOT_ENOUGH_REPLICAS. */
const REFUSED_CODES: ReadonlySet<number> = new Set([3, 10, 17, 18, 19, 29, 31, 32, 43, 44, 87]);

/** Answers to a fetch of what a partition does not hold. */
const OUT_OF_RANGE: ReadonlySet<string> = new Set(["OFFSET_OUT_OF_RANGE"]);

/** Answers after which trying again cannot help. */
const FATAL: ReadonlySet<string> = new Set([
  "SASL_AUTHENTICATION_FAILED",
  "UNSUPPORTED_SASL_MECHANISM",
  "ILLEGAL_SASL_STATE",
  ...NOT_AUTHORIZED,
  "INVALID_GROUP_ID",
  "INVALID_SESSION_TIMEOUT",
  "SECURITY_DISABLED",
]);

/** Answers to a commit of a member that the group has gone on without. */
const MOVED_ON: ReadonlySet<string> = new Set([
  "REBALANCE_IN_PROGRESS",
  "ILLEGAL_GENERATION",
  "UNKNOWN_MEMBER_ID",
  "FENCED_INSTANCE_ID",
  "STALE_MEMBER_EPOCH",
  "FENCED_MEMBER_EPOCH",
]);

/** Temporary answers: the broker is starting, a topic is quite new, a leader changes. */
const NOT_YET: ReadonlySet<string> = new Set([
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

/** Answers about a topic that does not exist. */
const UNKNOWN_TOPIC: ReadonlySet<string> = new Set(["UNKNOWN_TOPIC_OR_PARTITION"]);

/** The answer to a member that shares no assigner with its group. */
const NO_COMMON_ASSIGNER: ReadonlySet<string> = new Set(["INCONSISTENT_GROUP_PROTOCOL"]);

/** We do not offer the assigner of kafkajs, because a leader with it assigns only its own topics. */
const ASSIGNER_HINT =
  "; every member of the group must offer the assigner 'range' or 'roundrobin'. Plain kafkajs, " +
  "as in the official Node SDK, does not: give those consumers the 'partitionAssigners' of " +
  "docs/reference/other-languages.md#a-kafka-group-with-kafkajs";

/** Deepest level of nested causes that is inspected. */
const MAX_CAUSE_DEPTH = 8;

/** The text of whatever was thrown; clients wrap the answer of the broker, so the innermost speaks. */
export function textOf(error: unknown): string {
  let text = messageOf(error);
  for (const { message } of chain(error)) if (message !== "") text = message;
  return text;
}

/** Returns true when the broker has refused a write, so that nothing was written. */
export function provesNothingWritten(error: unknown): boolean {
  return has(error, REFUSED) || isUnknownTopic(error) || isNoLeader(error) ||
    isProducerStartFailure(error) ||
    // A codec that the client lacks: it never came to sending.
    named(error, "KafkaJSNotImplemented");
}

/** Returns true for the code of an answer with which a partition has stored nothing. */
export function isRefusedCode(code: number | undefined): boolean {
  return code !== undefined && REFUSED_CODES.has(code);
}

/** Returns true when a write failed because no producer could be started. */
export function isProducerStartFailure(error: unknown): boolean {
  return chain(error).some((one) => one instanceof UnsentError);
}

/** Returns true when a record may be written, although the last answer about it was a refusal. */
export function mayBeWrittenDespite(error: unknown): boolean {
  return error instanceof InDoubtError || isLeaderLost(error);
}

/** Returns true when the broker has refused a record because of its size. */
export function isTooLarge(error: unknown): boolean {
  return has(error, TOO_LARGE);
}

/** Returns true when a write failed because a partition has no leader. */
export function isNoLeader(error: unknown): boolean {
  return chain(error).some((one) => one instanceof NoLeaderError) || isLeaderLost(error);
}

/** Returns true when a partition lost its leader during a write, so that the record may be written. */
function isLeaderLost(error: unknown): boolean {
  return chain(error).some((one) =>
    one instanceof NoLeaderError
      ? one.mayBeWritten
      // @platformatic/kafka, when the leader has gone after it was found.
      : one.message.startsWith("Cannot get a connection: the broker is not")
  );
}

/** Returns true when one record may be why a whole batch was refused. */
export function isAboutARecord(error: unknown): boolean {
  return has(error, ABOUT_A_RECORD);
}

/** Returns true when an offset is not in a partition: deleted, or of an earlier topic of that name. */
export function isOutOfRange(error: unknown): boolean {
  return has(error, OUT_OF_RANGE);
}

/** Returns true when a commit came after the group had moved on. */
export function isMovedOn(error: unknown): boolean {
  return has(error, MOVED_ON);
}

/** Something is missing that is expected soon. */
export class NotYetError extends ConnectionError {}

/** Returns true when the broker will answer otherwise soon. */
export function isNotYet(error: unknown): boolean {
  return error instanceof NotYetError || has(error, NOT_YET) || isUnknownTopic(error);
}

/** Returns true when a topic does not exist. */
export function isUnknownTopic(error: unknown): boolean {
  return has(error, UNKNOWN_TOPIC) ||
    // @platformatic/kafka keeps only the sentence.
    chain(error).some(({ code, message }) =>
      code === "PLT_KFK_USER" && message.startsWith("Unknown topic")
    );
}

/**
 * The error of a connection that cannot be used.
 *
 * @param doing The action that failed, for instance `receive from 'orders'`.
 * @param error The error of the client or the broker.
 */
export function connectionError(doing: string, error: unknown): ConnectionError {
  if (error instanceof ConnectionError) return error;
  const ofTls = tlsError(doing, error);
  if (ofTls !== undefined) return ofTls;
  const forbidden = chain(error).some(isForbidden);
  const refused = forbidden ? undefined : refusedBy(error);
  if (refused !== undefined) {
    return new ConnectionError(
      `Cannot ${doing}: ${refused} refused the connection; does a broker listen there?`,
      { cause: error },
    );
  }
  const fatal = forbidden || has(error, FATAL) || chain(error).some(isRefusedLogin) ||
    chain(error).some(({ code }) => code === "PLT_KFK_AUTHENTICATION");
  const hint = has(error, NO_COMMON_ASSIGNER) ? ASSIGNER_HINT : "";
  return new ConnectionError(`Cannot ${doing}: ${textOf(error)}${hint}`, { cause: error, fatal });
}

/** Returns true when an adapter has refused an option, which no further try can mend. */
export function isRefusedOption(error: unknown): boolean {
  return error instanceof BabelQueueError && error.code === "invalid_option";
}

/** Advice for each failure of TLS. */
const TLS_HINTS = {
  certificate:
    "the certificate is not trusted: give its authority as 'ca', or its name as 'servername', " +
    "in 'clientOptions.ssl' or in the TLS options of your own client",
  noTls: "the port does not speak TLS",
} as const;

/** Returns true when a TLS handshake has failed. */
export function isTlsFailure(error: unknown): boolean {
  return chain(error).some((one) => tlsFailure(one) !== undefined);
}

/** The error of a failed TLS handshake; undefined for every other error. */
function tlsError(doing: string, cause: unknown): ConnectionError | undefined {
  for (const error of chain(cause)) {
    const text = `Cannot ${doing}: ${error.message}`;
    const failure = tlsFailure(error);
    if (failure !== undefined) {
      return new ConnectionError(`${text}; ${TLS_HINTS[failure]}`, { cause, fatal: true });
    }
    // A broker that is stopping does the same as a port without TLS.
    if (error.message.includes("before secure TLS connection")) {
      return new ConnectionError(`${text}; does the port speak TLS?`, { cause });
    }
  }
  return undefined;
}

/** kafkajs also reports a connection that breaks during a login as a refusal. */
function isRefusedLogin({ name, message }: ClientError): boolean {
  return name === "KafkaJSSASLAuthenticationError" &&
    !/failed: (Closed connection|Connection (error|timeout)|Not connected|Request .* timed out)/
      .test(message);
}

/** The broker that refused a connection, as an address; undefined when none did. */
function refusedBy(error: unknown): string | undefined {
  const all = chain(error);
  if (!all.some(({ code }) => code === "ECONNREFUSED")) return undefined;
  for (const { broker, message } of all) {
    if (typeof broker === "string") return broker;
    const [, address] = /\b((?:\d+\.){3}\d+:\d+)\b/.exec(message) ??
      /Connection to (\S+:\d+) failed/.exec(message) ?? [];
    if (address !== undefined) return address;
  }
  return "the broker";
}

/** Deno forbids the connection, which stays so. */
function isForbidden({ name, message }: ClientError): boolean {
  return name === "NotCapable" || message.includes("--allow-net");
}

interface ClientError {
  readonly message: string;
  /** kafkajs: the address that it is about. */
  readonly broker?: unknown;
  readonly name?: string;
  /** kafkajs: the name of the broker's answer. */
  readonly type?: string;
  /** @platformatic/kafka: the same. */
  readonly apiId?: string;
  readonly code?: string;
}

/** An error, what caused it, and what caused that. */
function chain(error: unknown): ClientError[] {
  const found: ClientError[] = [];
  let next: unknown[] = [error];
  for (let depth = 0; depth < MAX_CAUSE_DEPTH && next.length > 0; depth++) {
    const errors = next.filter((one) => one instanceof Error);
    found.push(...errors as unknown as ClientError[]);
    next = errors.flatMap((one) => [
      (one as Error).cause,
      ...((one as { errors?: unknown[] }).errors ?? []),
    ]);
  }
  return found;
}

function has(error: unknown, answers: ReadonlySet<string>): boolean {
  return chain(error).some(({ type, apiId }) =>
    answers.has(type ?? "") || answers.has(apiId ?? "")
  );
}

function named(error: unknown, name: string): boolean {
  return chain(error).some((one) => one.name === name);
}

/** Time during which a question is asked again, in milliseconds. */
const TIMEOUT_MS = 15_000;
/** Interval between two tries, in milliseconds. */
const RETRY_INTERVAL_MS = 100;

/** Options of {@linkcode whenReady}. */
export interface ReadyOptions {
  /** In milliseconds; 15,000 when it is absent. */
  readonly timeoutMs?: number;
  /** Ends it. */
  readonly signal?: AbortSignal;
}

/**
 * Asks again while the broker is not ready: it has just come up, a partition has a new leader,
 * or a topic is quite new.
 *
 * @param clock The clock.
 * @param ask The question.
 * @param options `timeoutMs`: how long; `signal`: ends it.
 * @returns The first answer.
 * @throws The last error after the timeout, and any other error at once.
 */
export async function whenReady<T>(
  clock: Clock,
  ask: () => Promise<T>,
  { timeoutMs = TIMEOUT_MS, signal }: ReadyOptions = {},
): Promise<T> {
  const untilMs = clock.elapsed() + timeoutMs;
  for (;;) {
    try {
      return await ask();
    } catch (error) {
      if (!isNotYet(error) || clock.elapsed() >= untilMs) throw error;
      await clock.sleep(RETRY_INTERVAL_MS, signal);
      if (signal?.aborted) throw error;
    }
  }
}

/** A partition has no leader. */
export class NoLeaderError extends BabelQueueError {
  /** Read by kafkajs, which would ask again for some ten seconds. */
  readonly retriable: boolean = false;
  readonly mayBeWritten: boolean;

  /**
   * @param doing The action that failed, for instance `write to`.
   * @param place The partition.
   * @param mayBeWritten True when the leader was lost during the write.
   */
  constructor(doing: string, { topic, partition }: TopicPartition, mayBeWritten = false) {
    super(
      "publish_failed",
      `Cannot ${doing} partition ${partition} of '${topic}': it has no leader`,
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

/** A write was refused, but an earlier try of the client, or its part for this partition, may be stored. */
export class InDoubtError extends Error {
  constructor(cause: unknown) {
    super("the record may be written", { cause });
  }
}

/** Returns true when the user lacks a right. */
export function isNotAuthorized(error: unknown): boolean {
  return has(error, NOT_AUTHORIZED);
}

/** Says which right a user lacks whom the broker has refused a write; undefined after every other error. */
export function missingAclAdvice(error: unknown, topic: string): string | undefined {
  if (!isNotAuthorized(error)) return undefined;
  return `the user needs the right Write on the topic '${topic}', and before Kafka 2.8 IdempotentWrite on the cluster`;
}

/** How to fix a topic that does not exist. */
export const CREATE_TOPIC_ADVICE: string =
  "create it, for instance with createTopics() of @bq/kafka";

/** Some records of a batch were not written; the others were. */
export class PartialWriteError extends Error {
  /** Those that were not, and why. */
  readonly left: ReadonlyMap<OutgoingRecord, unknown>;

  /** @param left Those that were not written, and why. */
  constructor(left: ReadonlyMap<OutgoingRecord, unknown>) {
    super(`${left.size} records of a batch were not written`);
    this.left = left;
  }
}
