/**
 * Works out which servers a test run needs, and installs the missing ones in the background. Test
 * files whose servers are ready can run in the meantime.
 *
 * @module
 */

import { existsSync } from "node:fs";
import { dirname, join } from "node:path/posix";
import { shareableBrokers } from "./shared_brokers.ts";
import { root } from "../shell.ts";

const INSTALLER = "tests/fixtures/brokers/install.ts";

/**
 * Maps a fixture function to the installer's names for the servers that it looks for. A test calls
 * a function such as `absentRedis` to learn whether it must skip, or `clientsOfFile` to get its SQL
 * clients, so these calls reveal which servers the test needs.
 */
const SERVERS_BY_FUNCTION: Readonly<Record<string, readonly string[]>> = {
  absentActivemq: ["activemq"],
  absentArtemis: ["artemis"],
  absentChromium: ["chromium"],
  absentKafka: ["kafka"],
  absentLaravel: ["laravel"],
  absentMiniredis: ["miniredis"],
  absentPgbouncer: ["pgbouncer"],
  absentPromtool: ["promtool"],
  absentPublicSuite: ["conformance"],
  absentPulsar: ["pulsar", "pulsar-client"],
  absentPython: ["python"],
  absentQpid: ["qpid"],
  absentRabbitmq: ["rabbitmq", "rabbitmq3"],
  absentRedis: ["redis"],
  absentSql: ["postgres", "mariadb", "mysql"],
  absentSqs: ["elasticmq", "moto"],
  clientsOfFile: ["postgres", "mariadb", "mysql"],
};

/**
 * Matches the fixtures that launch servers. They define the functions above, and every broker test
 * imports all of them, so scanning them would make each such test need every server.
 */
const LAUNCHER = /^tests\/fixtures\/(brokers\/(?!.*_test\.ts$)|databases\.ts$)/;

/** Returns the servers that a test file may need, by scanning it and the helpers it imports. */
export function requiredServers(file: string, isShort: boolean): string[] {
  // The SQS tests run against the ElasticMQ emulator.
  const servers = new Set(
    shareableBrokers(file).map((name) => name === "sqs" ? "elasticmq" : name),
  );
  const filesToScan = new Set([file]);
  for (const path of filesToScan) {
    if (!/^tests\/.*\.ts$/.test(path) || LAUNCHER.test(path) || !existsSync(root + path)) continue;
    const source = Deno.readTextFileSync(root + path);
    for (const [name] of source.matchAll(/\b(absent[A-Z]\w+|clientsOfFile)/g)) {
      for (const server of SERVERS_BY_FUNCTION[name] ?? []) servers.add(server);
    }
    if (source.includes('"valkey"')) servers.add("valkey");
    for (const [, specifier] of source.matchAll(/(?:from |import[ (])"(\.[^"]+)"/g)) {
      filesToScan.add(join(dirname(path), specifier!));
    }
  }
  // Only the long run tests RabbitMQ 3.
  if (isShort) servers.delete("rabbitmq3");
  return [...servers];
}

/** One run of the installer, in the background. Its progress is copied to standard output. */
export class Installation {
  readonly #serversByFile: ReadonlyMap<string, readonly string[]>;
  /** The servers whose installation has neither succeeded nor failed yet. */
  readonly #pending: Set<string>;

  /** Starts installing the missing servers. `serversByFile` lists what each test file needs. */
  constructor(serversByFile: ReadonlyMap<string, readonly string[]>) {
    this.#serversByFile = serversByFile;
    this.#pending = new Set([...this.#serversByFile.values()].flat());
    if (this.#pending.size > 0) void this.#runInstaller();
  }

  /** Reports whether the installer is done with all of a file's servers, successfully or not. */
  isReady(file: string): boolean {
    return !this.#serversByFile.get(file)?.some((name) => this.#pending.has(name));
  }

  async #runInstaller(): Promise<void> {
    console.log("looking for the servers of the tests, and installing those that are missing");
    // A separate process, because package managers need variables that this one may not read.
    const { stdout } = new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", INSTALLER, ...this.#pending],
      cwd: root,
      // If this is unset, the installer assumes that a user ran it and installs system packages.
      env: { BQ_TEST_APT: Deno.env.get("BQ_TEST_APT") ?? "0" },
      stdin: "null",
      stdout: "piped",
    }).spawn();
    let partialLine = "";
    for await (const text of stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (partialLine + text).split("\n");
      partialLine = lines.pop()!;
      for (const line of lines) {
        console.log(line);
        // The installer prints a line such as `[3/20] redis: ok` when it is done with a server.
        this.#pending.delete(/^\[\d+\/\d+\] ([\w-]+): /.exec(line)?.[1] ?? "");
      }
    }
    // The installer's output has ended, so stop waiting for servers that it never reported.
    this.#pending.clear();
  }
}
