/**
 * Validates the URLs of _named_ brokers. A named broker is one that the user has already started,
 * and whose URL is in a variable such as `BQ_TEST_REDIS_URL`.
 *
 * @module
 */

/** Every broker, by the name of its folder in `tests/transports/`. */
export const BROKERS: readonly string[] = [
  "redis",
  "rabbitmq",
  "kafka",
  "artemis",
  "pulsar",
  "sqs",
  "azure-service-bus",
];

/** A typical URL for each broker that can be named. Service Bus only runs against a test peer. */
const EXAMPLE_URLS: Readonly<Record<string, string>> = {
  redis: "redis://127.0.0.1:6379",
  rabbitmq: "amqp://guest:guest@127.0.0.1:5672",
  kafka: "kafka://127.0.0.1:9092",
  artemis: "artemis://127.0.0.1:61616",
  pulsar: "ws://127.0.0.1:8080",
  sqs: "http://127.0.0.1:9324",
};

/** Returns the brokers whose URL is set. */
export function namedBrokers(): string[] {
  return Object.keys(EXAMPLE_URLS).filter((broker) => Deno.env.get(urlVariable(broker)));
}

/**
 * Checks that a broker is reachable, and normalizes its environment variable with `normalizeBrokerUrl`.
 *
 * @throws {Error} If the tests cannot use the URL, or nothing is listening there.
 */
export async function prepareUrl(broker: string): Promise<void> {
  const variable = urlVariable(broker);
  const url = normalizeBrokerUrl(broker, Deno.env.get(variable)!);
  const port = Number(new URL(url).port);
  const connection = await Deno.connect({ hostname: "127.0.0.1", port }).catch(() => {
    throw new Error(`Cannot use ${variable}: nothing listens on 127.0.0.1:${port}`);
  });
  connection.close();
  Deno.env.set(variable, url);
}

/**
 * Normalizes a URL to the host 127.0.0.1 and an explicit port, because some tests connect to a
 * broker knowing only its port.
 *
 * @throws {Error} If the port alone would not lead to the same server and database as the URL.
 */
export function normalizeBrokerUrl(broker: string, rawUrl: string): string {
  const example = new URL(EXAMPLE_URLS[broker]!);
  const urlError = (reason: string): Error =>
    new Error(`Cannot use ${urlVariable(broker)}: ${reason}, as in ${EXAMPLE_URLS[broker]}`);
  const url = URL.parse(rawUrl);
  if (!url?.hostname) throw urlError("it must be a URL");
  if (!["127.0.0.1", "localhost"].includes(url.hostname)) {
    throw urlError("the broker must be on this machine");
  }
  if (url.protocol !== example.protocol) throw urlError(`it must begin with ${example.protocol}//`);
  if (broker === "redis") {
    if (url.password !== "" || !/^(\/0?)?$/.test(url.pathname)) {
      throw urlError("the tests need database 0 without a password");
    }
    url.pathname = "";
  }
  url.hostname = "127.0.0.1";
  url.port ||= example.port;
  return url.href.replace(/\/$/, "");
}

function urlVariable(broker: string): string {
  return `BQ_TEST_${broker.toUpperCase()}_URL`;
}
