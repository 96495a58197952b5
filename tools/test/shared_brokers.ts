/**
 * Shares brokers between the files of a test run. Starting a broker costs up to half a minute of
 * CPU, so each one starts once, when the first file needs it. A file that has to control its
 * broker, for example to restart it, starts its own instead.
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

/** Starts each broker that can be shared, keyed by its folder in `tests/transports/`. */
const LAUNCHERS: ReadonlyMap<string, () => Promise<RunningBroker>> = new Map([
  ["artemis", () => startArtemis()],
  // The shared Kafka is never killed, so a long session timeout is safe. It keeps the controller
  // from fencing the broker when the machine stalls. If the user has set a URL, `conf` is left out,
  // because `startKafka` would otherwise ignore that URL.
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

/** Returns the shareable brokers that a test file may use, judging by its path. */
export function shareableBrokers(file: string): string[] {
  const names = [...LAUNCHERS.keys()];
  if (file.endsWith("/conformance/brokers_test.ts")) return names;
  return names.filter((name) =>
    file.startsWith(`tests/transports/${name}/`) || file === `tests/promises/${name}_test.ts`
  );
}

/** Starts each broker on demand, and stops it after the last file that may use it. */
export class SharedBrokers {
  /** The brokers launched so far. A promise resolves to `undefined` if the launch failed. */
  readonly #launches: Map<string, Promise<RunningBroker | undefined>> = new Map();
  /** For each shared broker, how many of the files that may use it have not finished yet. */
  readonly #remainingFiles: Map<string, number> = new Map();

  /** @param files Every file of the run. A broker that only one of them uses is not shared. */
  constructor(files: readonly string[]) {
    for (const [name, uses] of Map.groupBy(files.flatMap(shareableBrokers), (name) => name)) {
      if (uses.length > 1) this.#remainingFiles.set(name, uses.length);
    }
  }

  /** Starts a file's shared brokers if needed, and passes `run` their URLs as env variables. */
  async withBrokers<T>(file: string, run: (env: Record<string, string>) => Promise<T>): Promise<T> {
    const names = shareableBrokers(file).filter((name) => this.#remainingFiles.has(name));
    const env: Record<string, string> = {};
    for (const name of names) {
      const broker: Partial<RunningPulsar> | undefined = await this.#getOrStart(name);
      const prefix = `BQ_TEST_${name.toUpperCase()}`;
      if (broker?.url !== undefined) env[`${prefix}_URL`] = broker.url;
      if (broker?.binaryUrl !== undefined) env[`${prefix}_BINARY_URL`] = broker.binaryUrl;
    }
    const result = await run(env);
    for (const name of names) {
      const remaining = this.#remainingFiles.get(name)! - 1;
      this.#remainingFiles.set(name, remaining);
      if (remaining === 0) await (await this.#getOrStart(name))?.stop();
    }
    return result;
  }

  #getOrStart(name: string): Promise<RunningBroker | undefined> {
    const launch = this.#launches.get(name) ?? LAUNCHERS.get(name)!().catch((error: unknown) => {
      // Without a shared broker, each file looks for one itself, and skips or fails with a reason.
      if (!(error instanceof BrokerAbsentError)) console.error(error);
      return undefined;
    });
    this.#launches.set(name, launch);
    return launch;
  }
}
