/**
 * Tells from a URL which broker it names, and where to import that broker's transport.
 *
 * @module
 */

export type FactoryName =
  | "memory"
  | "redis"
  | "rabbitmq"
  | "kafka"
  | "artemis"
  | "pulsar"
  | "sqs"
  | "serviceBus";

export interface UrlScheme {
  readonly factory: FactoryName;
  /** Also matches misspelt variants such as `kafka+tls://`, which the transport then explains. */
  readonly pattern: RegExp;
  /** The usual beginnings of a URL, for error messages. */
  readonly examples: string;
}

export const URL_SCHEMES: readonly UrlScheme[] = [
  { factory: "memory", pattern: /^memory:/i, examples: "memory://" },
  { factory: "redis", pattern: /^redis[\w+-]*:\/\//i, examples: "redis://, rediss://" },
  { factory: "rabbitmq", pattern: /^amqps?:\/\//i, examples: "amqp://, amqps://" },
  { factory: "kafka", pattern: /^kafka[\w+]*:\/\//i, examples: "kafka://" },
  { factory: "artemis", pattern: /^artemis[\w+]*:\/\//i, examples: "artemis://" },
  { factory: "pulsar", pattern: /^(pulsar[\w+]*|wss?):\/\//i, examples: "pulsar://, ws://" },
  { factory: "sqs", pattern: /^sqs[\w+]*:/i, examples: "sqs://" },
  {
    factory: "serviceBus",
    pattern: /^(sb|(azure)?servicebus):\/\/|(^|;)\s*Endpoint=sb:/i,
    examples: "sb://, Endpoint=sb://",
  },
];

export function factoryNameFor(url: string): FactoryName | undefined {
  return URL_SCHEMES.find(({ pattern }) => pattern.test(url))?.factory;
}

/** Returns the statement that imports a factory, with the path for a git URL install after it. */
export function importAdviceFor(factory: FactoryName): string {
  if (factory === "memory") return 'import { memory } from "@bq/core"';
  const name = factory === "serviceBus" ? "azure-service-bus" : factory;
  return `import { ${factory} } from "@bq/${name}" ("@bq/core/${name}" if installed from git)`;
}
