/**
 * Installs the servers that the files of a test run need, while the other files run.
 *
 * @module
 */

import { existsSync } from "node:fs";
import { dirname, join } from "node:path/posix";
import { brokersOf } from "./shared_brokers.ts";
import { root } from "../shell.ts";

const INSTALLER = "tests/fixtures/brokers/install.ts";

/** The functions with which a test asks whether it must skip, and the installer's names of what they look for. */
const SERVERS: Readonly<Record<string, readonly string[]>> = {
  absentActivemq: ["activemq"],
  absentArtemis: ["artemis"],
  absentChromium: ["chromium"],
  absentKafka: ["kafka"],
  absentLaravel: ["laravel"],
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

/** The launchers define those functions, and every test of a broker imports all of them. */
const LAUNCHER = /^tests\/fixtures\/(brokers\/(?!.*_test\.ts$)|databases\.ts$)/;

/** Returns the servers that a test file, or a helper that it imports, may ask for. */
export function serversOf(file: string, short: boolean): string[] {
  const servers = new Set(brokersOf(file).map((name) => name === "sqs" ? "elasticmq" : name));
  const files = new Set([file]);
  for (const path of files) {
    if (!/^tests\/.*\.ts$/.test(path) || LAUNCHER.test(path) || !existsSync(root + path)) continue;
    const source = Deno.readTextFileSync(root + path);
    for (const [name] of source.matchAll(/\b(absent[A-Z]\w+|clientsOfFile)/g)) {
      for (const server of SERVERS[name] ?? []) servers.add(server);
    }
    if (source.includes('"valkey"')) servers.add("valkey");
    for (const [, imported] of source.matchAll(/(?:from |import[ (])"(\.[^"]+)"/g)) {
      files.add(join(dirname(path), imported!));
    }
  }
  if (short) servers.delete("rabbitmq3");
  return [...servers];
}

/** One run of the installer, whose progress goes to standard output. */
export class Installation {
  readonly #needs: ReadonlyMap<string, readonly string[]>;
  readonly #pending: Set<string>;

  /** Starts to install the missing servers. `needs` names those of each file. */
  constructor(needs: ReadonlyMap<string, readonly string[]>) {
    this.#needs = needs;
    this.#pending = new Set([...this.#needs.values()].flat());
    if (this.#pending.size > 0) void this.#run();
  }

  /** Checks whether each server of a file is installed, or cannot be. */
  isReady(file: string): boolean {
    return !this.#needs.get(file)?.some((name) => this.#pending.has(name));
  }

  async #run(): Promise<void> {
    console.log("looking for the servers of the tests, and installing those that are missing");
    // It is a process of its own, because package managers need variables that the runner may not read.
    const { stdout } = new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", INSTALLER, ...this.#pending],
      cwd: root,
      // Without the variable, the installer takes its own start as a request for system packages.
      env: { BQ_TEST_APT: Deno.env.get("BQ_TEST_APT") ?? "0" },
      stdin: "null",
      stdout: "piped",
    }).spawn();
    let rest = "";
    for await (const text of stdout.pipeThrough(new TextDecoderStream())) {
      const lines = (rest + text).split("\n");
      rest = lines.pop()!;
      for (const line of lines) {
        console.log(line);
        this.#pending.delete(/^\[\d+\/\d+\] ([\w-]+): /.exec(line)?.[1] ?? "");
      }
    }
    this.#pending.clear();
  }
}
