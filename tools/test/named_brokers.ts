/**
 * Reads the URLs with which a user names running brokers, and checks that the tests can use them.
 *
 * @module
 */

/** The brokers, by the folder of their tests below `tests/transports/`. */
export const BROKERS: readonly string[] = [
  "redis",
  "rabbitmq",
  "kafka",
  "artemis",
  "pulsar",
  "sqs",
  "azure-service-bus",
];

/** The usual URL of each broker that a variable can name. Service Bus has only its test peer. */
const EXAMPLES: Readonly<Record<string, string>> = {
  redis: "redis://127.0.0.1:6379",
  rabbitmq: "amqp://guest:guest@127.0.0.1:5672",
  kafka: "kafka://127.0.0.1:9092",
  artemis: "artemis://127.0.0.1:61616",
  pulsar: "ws://127.0.0.1:8080",
  sqs: "http://127.0.0.1:9324",
};

/** Returns the brokers whose URL is set. */
export function namedBrokers(): string[] {
  return Object.keys(EXAMPLES).filter((broker) => Deno.env.get(variableOf(broker)));
}

/**
 * Rewrites the variable of a broker to the form that the tests expect.
 *
 * @throws {Error} when the tests cannot use its URL, or nothing listens there.
 */
export async function prepareUrl(broker: string): Promise<void> {
  const variable = variableOf(broker);
  const url = testUrl(broker, Deno.env.get(variable)!);
  const port = Number(new URL(url).port);
  const connection = await Deno.connect({ hostname: "127.0.0.1", port }).catch(() => {
    throw new Error(`Cannot use ${variable}: nothing listens on 127.0.0.1:${port}`);
  });
  connection.close();
  Deno.env.set(variable, url);
}

/**
 * Returns a URL with the host 127.0.0.1 and a port, because the tests also reach a broker by its port alone.
 *
 * @throws {Error} when that port would lead to another server or database than the URL.
 */
export function testUrl(broker: string, text: string): string {
  const example = new URL(EXAMPLES[broker]!);
  const refusal = (why: string): Error =>
    new Error(`Cannot use ${variableOf(broker)}: ${why}, as in ${EXAMPLES[broker]}`);
  const url = URL.parse(text);
  if (!url?.hostname) throw refusal("it must be a URL");
  if (!["127.0.0.1", "localhost"].includes(url.hostname)) {
    throw refusal("the broker must be on this machine");
  }
  if (url.protocol !== example.protocol) throw refusal(`it must begin with ${example.protocol}//`);
  if (broker === "redis") {
    if (url.password !== "" || !/^(\/0?)?$/.test(url.pathname)) {
      throw refusal("the tests need database 0 without a password");
    }
    url.pathname = "";
  }
  url.hostname = "127.0.0.1";
  url.port ||= example.port;
  return url.href.replace(/\/$/, "");
}

function variableOf(broker: string): string {
  return `BQ_TEST_${broker.toUpperCase()}_URL`;
}
