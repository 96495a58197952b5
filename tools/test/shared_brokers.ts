/**
 * The brokers that the files of one test run share. A start costs up to half a minute of CPU, so
 * each starts once, for the first file that needs it. A file that controls its broker starts its own.
 *
 * @module
 */

import {
  BrokerAbsentError,
  type RunningBroker,
  type RunningPulsar,
  startArtemis,
  startKafka,
  startPulsar,
  startRabbitmq,
  startSqs,
} from "../../tests/fixtures/brokers/mod.ts";
import { environment } from "../../tests/fixtures/harness.ts";

/** The launchers, by the folder of their tests below `tests/transports/`. */
const LAUNCHERS: ReadonlyMap<string, () => Promise<RunningBroker>> = new Map([
  ["artemis", () => startArtemis()],
  // It is never killed, and its controller must not fence it when the machine stalls.
  [
    "kafka",
    () =>
      startKafka(
        environment("BQ_TEST_KAFKA_URL") ? {} : { conf: [["broker.session.timeout.ms", "120000"]] },
      ),
  ],
  ["pulsar", (): Promise<RunningBroker> => startPulsar()],
  ["rabbitmq", () => startRabbitmq()],
  ["sqs", () => startSqs()],
]);

/** Returns the names of the brokers that a test file may use. */
export function brokersOf(file: string): string[] {
  const names = [...LAUNCHERS.keys()];
  if (file.endsWith("/conformance/brokers_test.ts")) return names;
  return names.filter((name) =>
    file.startsWith(`tests/transports/${name}/`) || file === `tests/promises/${name}_test.ts`
  );
}

/** Starts each broker on demand, and stops it after the last file that may use it. */
export class SharedBrokers {
  readonly #started: Map<string, Promise<RunningBroker | undefined>> = new Map();
  /** For each shared broker, the number of files that have not ended. */
  readonly #users: Map<string, number> = new Map();

  /** @param files Every file of the run. A broker that only one of them uses is not shared. */
  constructor(files: readonly string[]) {
    for (const [name, own] of Map.groupBy(files.flatMap(brokersOf), (name) => name)) {
      if (own.length > 1) this.#users.set(name, own.length);
    }
  }

  /** Runs one file with the environment variables that name its brokers. */
  async serve<T>(file: string, run: (env: Record<string, string>) => Promise<T>): Promise<T> {
    const names = brokersOf(file).filter((name) => this.#users.has(name));
    const env: Record<string, string> = {};
    for (const name of names) {
      const broker: Partial<RunningPulsar> | undefined = await this.#start(name);
      const prefix = `BQ_TEST_${name.toUpperCase()}`;
      if (broker?.url !== undefined) env[`${prefix}_URL`] = broker.url;
      if (broker?.binaryUrl !== undefined) env[`${prefix}_BINARY_URL`] = broker.binaryUrl;
    }
    const result = await run(env);
    for (const name of names) {
      const left = this.#users.get(name)! - 1;
      this.#users.set(name, left);
      if (left === 0) await (await this.#start(name))?.stop();
    }
    return result;
  }

  #start(name: string): Promise<RunningBroker | undefined> {
    const broker = this.#started.get(name) ?? LAUNCHERS.get(name)!().catch((error: unknown) => {
      // Each file then looks for the broker itself, and skips or fails with the reason.
      if (!(error instanceof BrokerAbsentError)) console.error(error);
      return undefined;
    });
    this.#started.set(name, broker);
    return broker;
  }
}
