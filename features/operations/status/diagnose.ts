/**
 * Runs the checks behind `bq doctor`, which look for anything that loses or stalls messages.
 *
 * It checks the connection, then the broker's setup (through the transport), then the companion
 * (the store alongside the broker) if there is one, and finally each queue's status. A check that
 * cannot run becomes a warning marked `unchecked`. A finding's `cure` is the operator's next step.
 *
 * @module
 */

import { BabelQueueError, ConnectionError } from "../../../core/errors.ts";
import { asError, messageOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { abortSignal, checkOptions } from "../../../internal/util/option_checks.ts";
import { permissionError } from "../../../internal/util/permission.ts";
import { withTimeout } from "../../../internal/util/timeouts.ts";
import { tlsFailure } from "../../../transports/kit/mod.ts";
import type { Finding } from "../../../transports/kit/transport.ts";
import { companionAdmin, linkOf } from "../../companion/admin.ts";
import { hasParkedTimers } from "../../companion/timers/waiting_timers.ts";
import { requireClient } from "../model/client_of.ts";
import { callTransport, queueList, type QueuePair, resolveQueues } from "../reading/queues.ts";
import type { StatsOptions } from "../reading/stats.ts";
import type { QueueState } from "../model/queue_status.ts";
import { type QueueWithStatus, statuses } from "./status.ts";
import { companionQueues, hasCompanion } from "../reading/timers.ts";

const CONNECT_TIMEOUT_MS = 10_000;
/** Queue states that are reported under their own `check` name, instead of "status". */
const CHECK_BY_STATE: Partial<Record<QueueState, string>> = {
  fallingBehind: "backlog",
  timersOverdue: "timersOverdue",
};
/** Matches the errors with which brokers refuse a login. */
const LOGIN_ERROR =
  /auth|log ?in|password|credential|access|denied|permission|sasl|token|WRONGPASS/i;
/** Matches other faults, whose messages may quote text that `LOGIN_ERROR` also matches. */
const OTHER_FAULT =
  /does not speak|SSL routines|vhost \S+ not found|^Cannot load |: programming error: /;
/** Matches a URL or a `host:port`, because a host may have a name such as `auth-broker`. */
const ADDRESS = /\w+:\/\/\S+|[\w.-]+:\d+/g;

/**
 * Checks the connection, the broker's setup, the dead letters and the status of each queue. It
 * changes nothing, and returns problems as findings instead of throwing.
 *
 * @param bq The client. Its `maxAttempts` and dead-letter queues should match the workers'.
 * @param options The queues. By default, all that the broker lists, or else the client's queue.
 * @returns The findings, including the checks that passed.
 */
export async function diagnose(
  bq: BabelQueue,
  options: StatsOptions = {},
): Promise<readonly Finding[]> {
  const { queues, signal } = checkOptions(options, { queues: queueList, signal: abortSignal });
  const { transport, internals: { queue, maxAttempts } } = requireClient(bq);
  const connection = await checkConnection(bq, signal);
  const findings = [connection];
  if (connection.level !== "ok") return findings;
  // Creates a `catch` handler that records a check as not run and returns an empty result. A broker
  // that has no way to list its queues is not worth a warning.
  const onError = (check: string, cure: string) => (error: unknown): [] => {
    signal?.throwIfAborted();
    const isUnsupported = error instanceof BabelQueueError && error.code === "unsupported";
    if (!isUnsupported || check !== "queues") {
      findings.push({ level: "warning", check, message: toSentence(error), cure, unchecked: true });
    }
    return [];
  };
  let pairs: readonly QueuePair[] = await resolveQueues(bq, queues, signal)
    .then(
      ({ pairs }) => pairs,
      onError("queues", "Specify the queue names, or give this user permission to list queues."),
    );
  if (queues === undefined && hasCompanion(bq)) {
    // Add queues that only the companion knows. If it is down, `checkCompanion` reports that below.
    const stored = await companionQueues(bq).catch(() => undefined);
    const listed = new Set(pairs.flatMap((pair) => [pair.queue, pair.deadLetterQueue]));
    const unlisted = [...stored?.used ?? [], ...stored?.timed ?? []].filter((name) =>
      !listed.has(name)
    );
    pairs = [...pairs, ...(await resolveQueues(bq, unlisted, signal)).pairs];
  }
  if (pairs.length === 0) pairs = (await resolveQueues(bq, [queue], signal)).pairs;
  if (transport.diagnose !== undefined) {
    const queueNames = pairs.map(({ queue, deadLetterQueue }) => ({ queue, deadLetterQueue }));
    const brokerFindings = await callTransport(
      bq,
      "check the broker",
      signal,
      (signal) => transport.diagnose!({ queues: queueNames, maxAttempts, signal }),
    ).catch(
      onError(
        "broker",
        "Run the checks as a user who has permission to read the broker's settings.",
      ),
    );
    // `lateRetries` warns about retries that wait in the broker. A companion stores those retries
    // itself, but the transport does not know about the companion.
    findings.push(
      ...brokerFindings.filter(({ check }) => check !== "lateRetries" || !hasCompanion(bq)),
    );
  }
  if (bq.internals.companion !== undefined) {
    const storeFindings = await checkCompanion(bq, pairs)
      .catch(onError("companion", "Check that the companion's store is running."));
    findings.push(...storeFindings);
  }
  if (!transport.capabilities.size) return findings;
  const rows = await statuses(bq, { queues: pairs.map(({ queue }) => queue), signal });
  return [...findings, ...rows.flatMap((row) => checkQueue(row, hasCompanion(bq)))];
}

async function checkCompanion(bq: BabelQueue, pairs: readonly QueuePair[]): Promise<Finding[]> {
  const [admin, link] = [await companionAdmin(bq), await linkOf(bq)];
  const findings = [...await admin.diagnose()];
  for (const { queue } of pairs) {
    if (!await hasParkedTimers(link, queue)) continue;
    findings.push({
      level: "warning",
      check: "timersParked",
      queue,
      message: `'${queue}' has timers that were parked because they are too large or unreadable.`,
      cure: "List them with 'bq timers list' and the filter 'state:parked', then drop them.",
    });
  }
  return findings;
}

async function checkConnection(bq: BabelQueue, stop: AbortSignal | undefined): Promise<Finding> {
  const { name } = bq.transport;
  try {
    const { clock } = bq.internals;
    await withTimeout(CONNECT_TIMEOUT_MS, clock, stop, (signal) => bq.connect({ signal }));
    if (!bq.internals.connected()) throw new Error(`The connection to '${name}' is down`);
    return { level: "ok", check: "connection", message: `The connection to '${name}' works.` };
  } catch (error) {
    stop?.throwIfAborted();
    const message = toSentence(error);
    if (isLoginRefusal(error)) {
      const cure = "Check the user, the password and the user's permissions.";
      return { level: "error", check: "login", message, cure };
    }
    const cure =
      "Check that the broker is running, and check the URL's host, port and TLS settings.";
    return { level: "error", check: "connection", message, cure };
  }
}

/** TLS and Deno errors are ruled out first, because they mention an "authority" or "net access". */
function isLoginRefusal(error: unknown): boolean {
  if (!(error instanceof ConnectionError) || !error.fatal) return false;
  if (tlsFailure(error) || tlsFailure(asError(error.cause))) return false;
  if (permissionError("connect", error) || OTHER_FAULT.test(error.message)) return false;
  return LOGIN_ERROR.test(error.message.replace(ADDRESS, ""));
}

function checkQueue(stats: QueueWithStatus, canSeeWorkers: boolean): Finding[] {
  const { queue, deadLetterQueue, deadLetters, error, status, further } = stats;
  const findings: Finding[] = [];
  const warn = (check: string, message: string, cure: string): void =>
    void findings.push({ level: "warning", check, queue, message, cure });
  if (error) {
    warn(
      "queue",
      toSentence(error),
      "Check the queue's name, and that this user has permission to read the queue.",
    );
  }
  if (deadLetters) {
    warn(
      "deadLetters",
      `${deadLetters} dead ${
        deadLetters === 1 ? "letter is waiting" : "letters are waiting"
      } on '${deadLetterQueue}'.`,
      "Group them by cause, fix the cause, then redrive or drop them.",
    );
  }
  for (const { state, condition, label, reason, cure } of [status, ...further]) {
    if (cure) warn(condition ?? CHECK_BY_STATE[state] ?? "status", `${label}. ${reason}`, cure);
  }
  if (deadLetters === null && !error) {
    findings.push({
      level: "warning",
      check: "deadLetters",
      queue,
      message: `The dead letters on '${deadLetterQueue}' cannot be counted.`,
      cure:
        "Check that the dead-letter queue exists, and that this user has permission to read it.",
      unchecked: true,
    });
  }
  // A missing queue needs no finding here, because the transport's checks report it.
  if (error || stats.missing || status.cure) return findings;
  const message = `${status.label}. ${status.reason}`;
  const withUncheckedStatus = (message: string, cure: string): Finding[] => [
    ...findings,
    { level: "warning", check: "status", queue, message, cure, unchecked: true },
  ];
  if (stats.timersError) {
    return withUncheckedStatus(message, "Check that the companion's store is running.");
  }
  // Without worker reports, a queue can be declared healthy only if it is known to be empty.
  const mayHaveMessages = stats.delayed > 0 || stats.unknown !== undefined;
  // With them, it is enough that no message is ready or seen in flight.
  const needsWorker = stats.ready + stats.inFlight > 0 || stats.unknown?.includes("ready");
  if ((status.state === "unknown" && needsWorker) || (!canSeeWorkers && mayHaveMessages)) {
    return withUncheckedStatus(
      `Cannot check whether the workers on '${queue}' are running, hung or failing. Status: ` +
        message,
      "Configure the workers and this tool with the same companion, or monitor the workers' " +
        "metrics.",
    );
  }
  if (findings.length > 0) return findings;
  const summary = `'${queue}' has ${stats.ready} ready messages, and no dead letter was found.`;
  return [{ level: "ok", check: "queue", queue, message: `${summary} Status: ${message}` }];
}

function toSentence(error: unknown): string {
  return messageOf(error).replace(/\.?$/, ".");
}
