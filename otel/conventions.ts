/**
 * Builds the names and attributes of spans and metrics.
 *
 * The _contract_, which the BabelQueue SDKs of all languages follow, fixes these names and changed
 * them in version 1.9. Each version has a table that maps attribute names to the source of their
 * values. `Conventions` fills in the chosen table with the facts about a message.
 *
 * @module
 */

import { isBlank } from "../core/blank.ts";
import { BabelQueueError } from "../core/errors.ts";
import { MAX_MESSAGE_LENGTH, MAX_NAME_LENGTH, truncateText } from "../core/shorten.ts";
import { asError, codeOf, orUndefined, typeNameOf } from "../core/thrown.ts";
import { text } from "../internal/util/option_checks.ts";
import type { Attributes, Span, SpanOptions } from "./api.ts";

/** The options that choose the names of spans, attributes and metrics. */
export interface ShapeOptions {
  /**
   * The version of the BabelQueue contract whose names are used. `"1.9"` has the current names,
   * such as the span `send <queue>`. `"1.8"` has the earlier names, such as `publish <urn>`.
   *
   * With `"1.9"`, spans still have the attributes `messaging.operation` and, for a handler,
   * `messaging.babelqueue.attempts`, although the contract deprecates them.
   *
   * @default {"1.8"}
   */
  readonly contract?: "1.8" | "1.9";
  /**
   * The value of the attribute `messaging.system`.
   *
   * @default {the client's broker with contract "1.9", such as `rabbitmq`; otherwise `babelqueue`}
   */
  readonly system?: string;
  /**
   * The value of the attribute `messaging.consumer.group.name` on a handler's span.
   *
   * @default {none}
   */
  readonly consumerGroup?: string;
}

/** The facts about a message that can become attributes of a span or a measurement. */
export interface MessageFacts {
  readonly urn: string;
  /** The queue that the message is sent to, or received from. */
  readonly queue?: string;
  /** The envelope's `meta.queue`, which the producer chose. */
  readonly destination: string;
  readonly id?: string;
  /** The message id, set only once the broker has confirmed the publish. */
  readonly confirmedId?: string;
  readonly traceId?: string;
  /** The envelope's `meta.schema_version`. */
  readonly version?: number | undefined;
  /** The envelope's `attempts` field. */
  readonly attempts?: number;
  /** The number of earlier attempts, including attempts that only the broker has counted. */
  readonly allAttempts?: number;
}

/** An operation type of OpenTelemetry's semantic conventions for messaging. */
type Operation = "send" | "process" | "settle";

/**
 * Where an attribute gets its value: a fact about the message, the option `system` or
 * `consumerGroup`, or the operation. `verb` is the operation too, but with `publish` for `send`.
 */
type ValueSource = keyof MessageFacts | "system" | "group" | "operation" | "verb";
type AttributeSources = Readonly<Record<string, ValueSource>>;

/** The names and rules of one version of the contract. */
interface ContractTable {
  readonly schemaUrl?: string;
  /** The value of `messaging.system`, by transport name. */
  readonly systems: Readonly<Record<string, string>>;
  /** The sources of the two words of a span's name, as in `send orders`. */
  readonly spanName: readonly [ValueSource, ValueSource];
  /** The attributes of a producer span. */
  readonly send: AttributeSources;
  /** The attributes of a consumer span. */
  readonly process: AttributeSources;
  /** The attributes of a measurement. */
  readonly labels: AttributeSources;
  /** The name of the counter for deliveries that follow a failed attempt, if there is one. */
  readonly redeliveries?: string;
  /** The name of the counter for scheduled retries, if there is one. */
  readonly retried?: string;
  /** The name of the counter for dead-lettered messages. */
  readonly deadLettered: string;
  /** The operation reported by the counters of events, such as retries and dead letters. */
  readonly settle: Operation;
  readonly hasDeadLetterReason: boolean;
  /** True if an attribute is omitted when its value is blank, such as a missing queue or id. */
  readonly omitsBlank: boolean;
  /** True if `error.type` is the error's code, where it has one, instead of its class name. */
  readonly prefersErrorCode: boolean;
  /**
   * True if a publish keeps a `trace_id` that is not a UUID. A consumer then warns when it has to
   * hash such an id.
   */
  readonly keepsCustomTraceIds: boolean;
}

const METRIC_ATTRIBUTES_1_8: AttributeSources = {
  "messaging.system": "system",
  "messaging.operation.name": "verb",
  "messaging.operation.type": "operation",
  "messaging.destination.name": "urn",
  "messaging.babelqueue.queue": "queue",
};

const SEND_ATTRIBUTES_1_8: AttributeSources = {
  ...METRIC_ATTRIBUTES_1_8,
  "messaging.operation": "verb",
  "messaging.message.id": "confirmedId",
};

const METRIC_ATTRIBUTES_1_9: AttributeSources = {
  "messaging.system": "system",
  "messaging.operation.name": "operation",
  "messaging.destination.name": "destination",
};

const SEND_ATTRIBUTES_1_9: AttributeSources = {
  ...METRIC_ATTRIBUTES_1_9,
  "messaging.operation.type": "operation",
  "messaging.operation": "verb",
  "messaging.message.id": "id",
  "messaging.message.conversation_id": "traceId",
  "babelqueue.urn": "urn",
  "babelqueue.schema_version": "version",
};

// The contract specifies the spans and metrics of each version. Contract: C238, C239, C239a, C239b.
const TABLES_BY_VERSION: Readonly<Record<NonNullable<ShapeOptions["contract"]>, ContractTable>> = {
  "1.8": {
    systems: {},
    spanName: ["verb", "urn"],
    send: SEND_ATTRIBUTES_1_8,
    process: {
      ...SEND_ATTRIBUTES_1_8,
      "messaging.message.id": "id",
      "messaging.destination.name": "destination",
      "messaging.message.conversation_id": "traceId",
      "messaging.consumer.group.name": "group",
      "messaging.babelqueue.attempts": "attempts",
    },
    labels: METRIC_ATTRIBUTES_1_8,
    retried: "messaging.babelqueue.retried",
    deadLettered: "messaging.babelqueue.dead_lettered",
    settle: "settle",
    hasDeadLetterReason: true,
    omitsBlank: false,
    prefersErrorCode: true,
    keepsCustomTraceIds: false,
  },
  "1.9": {
    schemaUrl: "https://opentelemetry.io/schemas/1.44.0",
    systems: {
      "artemis": "activemq",
      "azure-service-bus": "servicebus",
      "kafka": "kafka",
      "pulsar": "pulsar",
      "rabbitmq": "rabbitmq",
      "redis": "redis",
      "sqs": "aws_sqs",
    },
    spanName: ["operation", "destination"],
    send: SEND_ATTRIBUTES_1_9,
    process: {
      ...SEND_ATTRIBUTES_1_9,
      "messaging.consumer.group.name": "group",
      "messaging.babelqueue.attempts": "allAttempts",
      "babelqueue.attempts": "allAttempts",
    },
    labels: METRIC_ATTRIBUTES_1_9,
    redeliveries: "babelqueue.retries",
    deadLettered: "babelqueue.dlq.messages",
    settle: "process",
    hasDeadLetterReason: false,
    omitsBlank: true,
    prefersErrorCode: false,
    keepsCustomTraceIds: true,
  },
};

const GENERIC_SYSTEM = "babelqueue";
/** OpenTelemetry's `SpanKind.PRODUCER` and `SpanKind.CONSUMER`. */
const SPAN_KINDS = { send: 3, process: 4 } as const;

/** Builds span names and attributes according to one version of the contract. */
export class Conventions {
  readonly table: ContractTable;
  readonly #options: ShapeOptions;
  /** The system that all added transports share, or else `GENERIC_SYSTEM`. Unset before any. */
  #detectedSystem: string | undefined;

  /** @throws {BabelQueueError} `invalid_option` for an unknown contract or a non-string name. */
  constructor(options: ShapeOptions) {
    const { contract = "1.8", system, consumerGroup } = options;
    checkOneOf("contract", contract, ...Object.keys(TABLES_BY_VERSION));
    if (system) text("system", system);
    if (consumerGroup) text("consumerGroup", consumerGroup);
    this.table = TABLES_BY_VERSION[contract];
    this.#options = options;
  }

  /** The value of the attribute `messaging.system`. */
  get system(): string {
    return this.#options.system || (this.#detectedSystem ?? GENERIC_SYSTEM);
  }

  /**
   * Derives `system` from a client's transport. If one plugin serves clients of different brokers,
   * it reports the generic system instead.
   */
  addTransport(transportName: string): void {
    const system = this.table.systems[transportName] ?? GENERIC_SYSTEM;
    this.#detectedSystem = (this.#detectedSystem ?? system) === system ? system : GENERIC_SYSTEM;
  }

  span(operation: "send" | "process", facts: MessageFacts): { name: string; options: SpanOptions } {
    const words = this.table.spanName.map((source) => this.#resolveValue(source, operation, facts));
    const attributes = this.#buildAttributes(this.table[operation], operation, facts);
    const name = words.filter((word) => word !== undefined).join(" ");
    return { name, options: { kind: SPAN_KINDS[operation], attributes } };
  }

  /** Adds ids that were not yet known when a producer span started. */
  addIds(span: Span, ids: Partial<Record<ValueSource, string>>): void {
    for (const name in this.table.send) {
      const id = ids[this.table.send[name]!];
      if (id !== undefined) span.setAttribute(name, truncateText(id, MAX_MESSAGE_LENGTH));
    }
  }

  /** Returns the attributes of a measurement. */
  labels(operation: Operation, facts: MessageFacts): Attributes {
    return this.#buildAttributes(this.table.labels, operation, facts);
  }

  /** Returns the value of the attribute `error.type`. */
  errorType(error: unknown): string {
    const errorObject = asError(error);
    const type = this.table.prefersErrorCode
      ? codeOf(error)
      : orUndefined(() => classNameOf(errorObject));
    return typeof type === "string" && type !== ""
      ? truncateText(type, MAX_NAME_LENGTH)
      : typeNameOf(errorObject);
  }

  #buildAttributes(
    sources: AttributeSources,
    operation: Operation,
    facts: MessageFacts,
  ): Attributes {
    const attributes: Attributes = {};
    for (const name in sources) {
      const value = this.#resolveValue(sources[name]!, operation, facts);
      if (value !== undefined) attributes[name] = value;
    }
    return attributes;
  }

  #resolveValue(
    source: ValueSource,
    operation: Operation,
    facts: MessageFacts,
  ): string | number | undefined {
    if (source === "operation") return operation;
    if (source === "verb") return operation === "send" ? "publish" : operation;
    if (source === "system") return this.system;
    if (source === "group") return this.#options.consumerGroup || undefined;
    const value = facts[source];
    if (typeof value !== "string") return value;
    return this.table.omitsBlank && isBlank(value)
      ? undefined
      : truncateText(value, MAX_MESSAGE_LENGTH);
  }
}

/**
 * Returns the name of an error's class. A minifier renames classes, so the library's `bqName` comes
 * first. An inherited `bqName` is ignored, because a subclass has a label of its own.
 */
function classNameOf({ constructor }: Error): unknown {
  return Reflect.get(constructor, Object.hasOwn(constructor, "bqName") ? "bqName" : "name");
}

/** Reads the `meta` of a received envelope. Another producer may have omitted any of its fields. */
export function factsOfMeta(
  meta: object | undefined,
): Pick<MessageFacts, "destination" | "version"> {
  const { queue, schema_version: version }: Record<string, unknown> = { ...meta };
  return {
    destination: typeof queue === "string" ? queue : "",
    version: Number.isInteger(version) ? version as number : undefined,
  };
}

/** Throws `invalid_option` unless `value` is one of the allowed values. */
export function checkOneOf(option: string, value: string, ...allowed: readonly string[]): void {
  if (allowed.includes(value)) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${option}' to '${value}': it must be one of '${allowed.join("', '")}'`,
  );
}
