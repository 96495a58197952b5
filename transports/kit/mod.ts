/**
 * The toolkit for writing a transport, the adapter for one broker. Start with `defineTransport`.
 * The kit also has a transport's interfaces, the settlement policy, option validation, and the
 * behavior that all brokers share. Only authors of transports and tools need it.
 *
 * Names marked `@internal` are exported for this library's own packages. You do not need them to
 * write a transport.
 *
 * @module
 */

export { type Counting, nativeCounting, readCount, reconcile } from "../../core/attempts.ts";
export { fromBase64, toBase64Text } from "../../core/base64.ts";
export { countFaultOf } from "../../core/body_count.ts";
export { isBytes } from "../../core/bytes.ts";
export { type Clock, nextEventLoopTurn, systemClock, systemRandom } from "../../core/clock.ts";
export {
  BabelQueueError,
  ConnectionError,
  PublishUncertainError,
  SettleWriteError,
} from "../../core/errors.ts";
export { versionGate } from "../../core/version_gate.ts";
export {
  HEADER_REPLAY_BYPASS,
  type HeaderCarrier,
  recordHeaders,
  sanitizeHeaders,
} from "../../core/headers.ts";
export { toHex, unicodeEscape } from "../../core/hex.ts";
export { Once } from "../../core/once.ts";
export { BoundedMap } from "../../internal/util/bounded_map.ts";
export { Waiters } from "../../internal/util/waiters.ts";
export { signHmac } from "../../core/hmac.ts";
export { hasTooManyValues } from "../../core/limits.ts";
export { escapedParts, joinParts } from "../../core/pieces.ts";
export { type Projection, projectionOf } from "../../core/projection.ts";
export { asError, messageOf } from "../../core/thrown.ts";
export { AnswerOrder } from "./answer_order.ts";
export { Batcher, type BatcherOptions, type BatchLimits } from "./batcher.ts";
export { type CompanionSupport, HEADER_ROUTED_TO } from "./companion_support.ts";
export type { BrokerLocation, QueueUse, ReaderGroups, ToolSupport } from "./tool_support.ts";
export { defineTransport, type UseConnection } from "./define_transport.ts";
export type {
  Book,
  BookEntry,
  Driver,
  DriverAdmin,
  OpenOptions,
  Source,
  SourceSettlement,
} from "./driver.ts";
export { type PendingPublish, PublishWindow, type PublishWindowOptions } from "./publish_window.ts";
export { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
export {
  type Check,
  type Fault,
  notChecked,
  readCursor,
  refuseCursor,
  runCheck,
  skewFaults,
} from "./inspection.ts";
export {
  optionsOfUrl,
  urlAndOptions,
  type UrlKeys,
  urlSwitch,
  withUrlKeys,
} from "./url_options.ts";
export { neverConnected } from "./connect_errors.ts";
export { settleEach } from "./settle_each.ts";
export { firstOf } from "./first_of.ts";
export {
  backOffMs,
  combineSignals,
  type EndedSignal,
  raceAbort,
  sleep,
  withTimeout,
} from "../../internal/util/timeouts.ts";
export {
  type BrokerHost,
  type BrokerUrl,
  type BrokerUrlForm,
  cleanUrl,
  readBrokerUrl,
} from "./broker_url.ts";
export { importClient, rethrow } from "./client_package.ts";
export {
  askCredentials,
  checkCredentials,
  type Credentials,
  type CredentialsOption,
} from "./credentials.ts";
export { tlsFailure, type TlsOptions } from "./tls.ts";
export { type PublishFunction, publishOnlyTransport } from "./publish_only.ts";
export { markOfCopy, readMark, SUSPECT_MARK } from "./delivery_limit_copies.ts";
export {
  isRepublished,
  mayOutliveGroup,
  publishUnrefused,
  type Purpose,
  purposeOf,
} from "./purpose.ts";
export { writeIdOf } from "./deduplication.ts";
export { permissionError } from "../../internal/util/permission.ts";
export { markRefusal, type RefusalKind, refusalOf } from "./refusal_kinds.ts";
export { Refusals } from "./refusals.ts";
export { untilSilent } from "./silence.ts";
export {
  assertQueueName,
  closedError,
  failedOutcome,
  isTooLargeError,
  markFull,
  NO_HEADERS,
  outgoingHeaders,
  outgoingRecord,
  refuseDelays,
  tooLargeOutcome,
  uncertainOutcome,
} from "./rules.ts";
export {
  callable,
  checkOptions,
  duration,
  flag,
  integer,
  namePart,
  oneOf,
  type OptionCheck,
  plainName,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
export { readJsonFile, readTextFile } from "../../internal/util/text_file.ts";
export { type TraceScope, traceScope } from "../../internal/util/trace_context.ts";
export { warnOfTwoLogins, warnOfUnusedKeys, watchCredentials } from "./setting_warnings.ts";
export { readSwitch, slipOf, unwrap } from "../../internal/util/typed_text.ts";
export type { OffRoute, RetryDelay, SettlementPolicy, WriteFailedRule } from "./policy.ts";
export type {
  Capabilities,
  DeadLetterReason,
  Delivery,
  DiagnoseOptions,
  Finding,
  Outgoing,
  Peeked,
  PeekOptions,
  PromiseException,
  PublishDelay,
  PublishOutcome,
  QueueSize,
  SettleEntry,
  Settlement,
  SettleResult,
  SignalOptions,
  SizeOptions,
  SubscribeOptions,
  Subscription,
  Transport,
  TransportContext,
  TransportEvent,
  TransportWarningCode,
} from "./transport.ts";
export {
  type ConnectionStateEvent,
  type ConnectionWatcher,
  reconnectDelayMs,
  SupervisedConnection,
  type SupervisedConnectionOptions,
} from "./supervised_connection.ts";
export {
  type BrokerCause,
  type LookSupport,
  type Original,
  withOriginal,
} from "./browse_support.ts";
