/**
 * The names of spans, attributes and metrics: one table for the contract up to 1.8, and one since 1.9.
 *
 * @module
 */

import { isBlank } from "../core/blank.ts";
import { BabelQueueError } from "../core/errors.ts";
import { MAX_MESSAGE, MAX_NAME, shortened } from "../core/shorten.ts";
import { asError, codeOf, orUndefined, typeNameOf } from "../core/thrown.ts";
import { text } from "../internal/util/option_checks.ts";
import type { Attributes, Span, SpanOptions } from "./api.ts";

/** The options that choose the names of spans, attributes and metrics. */
export interface ShapeOptions {
  /**
   * The version of the contract whose names are used. `"1.9"` has the current ones, such as the span
   * `send <queue>`. `"1.8"` has the earlier ones, such as `publish <urn>`.
   *
   * @default {"1.8"}
   */
  readonly contract?: "1.8" | "1.9";
  /**
   * The attribute `messaging.system`.
   *
   * @default {the client's broker with contract "1.9", such as `rabbitmq`; otherwise `babelqueue`}
   */
  readonly system?: string;
  /**
   * The attribute `messaging.consumer.group.name` of a handler's span.
   *
   * @default {none}
   */
  readonly consumerGroup?: string;
}

/** The facts about a message that a span or a measurement can show. */
export interface Facts {
  readonly urn: string;
  /** The queue that the message is sent to, or received from. */
  readonly queue?: string;
  /** `meta.queue`. */
  readonly destination: string;
  readonly id?: string;
  /** The id, once the broker has confirmed the message. */
  readonly confirmedId?: string;
  readonly traceId?: string;
  readonly version?: number | undefined;
  /** The field `attempts` of the body. */
  readonly attempts?: number;
  /** The earlier attempts, with those that only the broker has counted. */
  readonly allAttempts?: number;
}

/** The type of an operation in the semantic conventions. */
type Operation = "send" | "process" | "settle";

/** The source of a value. `verb` is the operation, with `publish` in place of `send`. */
type Source = keyof Facts | "system" | "group" | "operation" | "verb";
type Names = Readonly<Record<string, Source>>;

/** The names of one version of the contract. */
interface Table {
  readonly schemaUrl?: string;
  /** The `messaging.system` of each transport. */
  readonly systems: Readonly<Record<string, string>>;
  /** The two words of a span's name. */
  readonly spanName: readonly [Source, Source];
  readonly send: Names;
  readonly process: Names;
  /** The attributes of a measurement. */
  readonly labels: Names;
  /** The counter of deliveries after a failed attempt. */
  readonly redeliveries?: string;
  /** The counter of retries that are scheduled. */
  readonly retried?: string;
  readonly deadLettered: string;
  /** The operation of the counters of events. */
  readonly settle: Operation;
  /** True when the counter of dead letters has their reason. */
  readonly hasDeadLetterReason: boolean;
  /** True when a blank queue, id or trace id gives no attribute. */
  readonly omitsBlank: boolean;
  /** True when `error.type` is the code of an error that has one, and not its class. */
  readonly prefersErrorCode: boolean;
  /** True when a publish keeps a `trace_id` that is not a UUID, and a handler warns when it must hash one. */
  readonly keepsTextIds: boolean;
}

const LABELS_1_8: Names = {
  "messaging.system": "system",
  "messaging.operation.name": "verb",
  "messaging.operation.type": "operation",
  "messaging.destination.name": "urn",
  "messaging.babelqueue.queue": "queue",
};

const SEND_1_8: Names = {
  ...LABELS_1_8,
  "messaging.operation": "verb",
  "messaging.message.id": "confirmedId",
};

const LABELS_1_9: Names = {
  "messaging.system": "system",
  "messaging.operation.name": "operation",
  "messaging.destination.name": "destination",
};

const SEND_1_9: Names = {
  ...LABELS_1_9,
  "messaging.operation.type": "operation",
  "messaging.operation": "verb",
  "messaging.message.id": "id",
  "messaging.message.conversation_id": "traceId",
  "babelqueue.urn": "urn",
  "babelqueue.schema_version": "version",
};

// Contract: C238, C239, C239a, C239b.
const TABLES: Readonly<Record<NonNullable<ShapeOptions["contract"]>, Table>> = {
  "1.8": {
    systems: {},
    spanName: ["verb", "urn"],
    send: SEND_1_8,
    process: {
      ...SEND_1_8,
      "messaging.message.id": "id",
      "messaging.destination.name": "destination",
      "messaging.message.conversation_id": "traceId",
      "messaging.consumer.group.name": "group",
      "messaging.babelqueue.attempts": "attempts",
    },
    labels: LABELS_1_8,
    retried: "messaging.babelqueue.retried",
    deadLettered: "messaging.babelqueue.dead_lettered",
    settle: "settle",
    hasDeadLetterReason: true,
    omitsBlank: false,
    prefersErrorCode: true,
    keepsTextIds: false,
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
    send: SEND_1_9,
    process: {
      ...SEND_1_9,
      "messaging.consumer.group.name": "group",
      "messaging.babelqueue.attempts": "allAttempts",
      "babelqueue.attempts": "allAttempts",
    },
    labels: LABELS_1_9,
    redeliveries: "babelqueue.retries",
    deadLettered: "babelqueue.dlq.messages",
    settle: "process",
    hasDeadLetterReason: false,
    omitsBlank: true,
    prefersErrorCode: false,
    keepsTextIds: true,
  },
};

const ANY_SYSTEM = "babelqueue";
const SPAN_KINDS = { send: 3, process: 4 } as const;

/** Makes names and attributes from the table of one contract. */
export class Conventions {
  readonly table: Table;
  readonly #options: ShapeOptions;
  #systemOfClients: string | undefined;

  /** @throws {BabelQueueError} `invalid_option` for another contract, or a name that is not a string. */
  constructor(options: ShapeOptions) {
    const { contract = "1.8", system, consumerGroup } = options;
    oneOf("contract", contract, ...Object.keys(TABLES));
    if (system) text("system", system);
    if (consumerGroup) text("consumerGroup", consumerGroup);
    this.table = TABLES[contract];
    this.#options = options;
  }

  /** The attribute `messaging.system`. */
  get system(): string {
    return this.#options.system || (this.#systemOfClients ?? ANY_SYSTEM);
  }

  /** Takes the system from a client's transport. A plugin that serves different brokers names none of them. */
  addTransport(name: string): void {
    const system = this.table.systems[name] ?? ANY_SYSTEM;
    this.#systemOfClients = (this.#systemOfClients ?? system) === system ? system : ANY_SYSTEM;
  }

  /** Returns the name and the options of a span. */
  span(operation: "send" | "process", facts: Facts): { name: string; options: SpanOptions } {
    const words = this.table.spanName.map((source) => this.#value(source, operation, facts));
    const attributes = this.#attributes(this.table[operation], operation, facts);
    const name = words.filter((word) => word !== undefined).join(" ");
    return { name, options: { kind: SPAN_KINDS[operation], attributes } };
  }

  /** Sets the attributes of a producer span for ids that became known after its start. */
  addIds(span: Span, ids: Partial<Record<Source, string>>): void {
    for (const name in this.table.send) {
      const id = ids[this.table.send[name]!];
      if (id !== undefined) span.setAttribute(name, shortened(id, MAX_MESSAGE));
    }
  }

  /** Returns the attributes of a measurement. */
  labels(operation: Operation, facts: Facts): Attributes {
    return this.#attributes(this.table.labels, operation, facts);
  }

  /** Returns the attribute `error.type`. */
  errorType(error: unknown): string {
    const known = asError(error);
    const type = this.table.prefersErrorCode
      ? codeOf(error)
      : orUndefined(() => known.constructor.name);
    return typeof type === "string" && type !== "" ? shortened(type, MAX_NAME) : typeNameOf(known);
  }

  #attributes(names: Names, operation: Operation, facts: Facts): Attributes {
    const attributes: Attributes = {};
    for (const name in names) {
      const value = this.#value(names[name]!, operation, facts);
      if (value !== undefined) attributes[name] = value;
    }
    return attributes;
  }

  #value(source: Source, operation: Operation, facts: Facts): string | number | undefined {
    if (source === "operation") return operation;
    if (source === "verb") return operation === "send" ? "publish" : operation;
    if (source === "system") return this.system;
    if (source === "group") return this.#options.consumerGroup || undefined;
    const value = facts[source];
    if (typeof value !== "string") return value;
    return this.table.omitsBlank && isBlank(value) ? undefined : shortened(value, MAX_MESSAGE);
  }
}

/** Returns the facts that the `meta` of a received envelope has. Another producer may have left out any of them. */
export function factsOfMeta(meta: object | undefined): Pick<Facts, "destination" | "version"> {
  const { queue, schema_version: version }: Record<string, unknown> = { ...meta };
  return {
    destination: typeof queue === "string" ? queue : "",
    version: Number.isInteger(version) ? version as number : undefined,
  };
}

/** Refuses a value that is not one of the allowed ones. */
export function oneOf(option: string, value: string, ...allowed: readonly string[]): void {
  if (allowed.includes(value)) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${option}' to '${value}': it must be one of '${allowed.join("', '")}'`,
  );
}
