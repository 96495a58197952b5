/**
 * Runs a plain JMS client (`JmsPeer.java`) as a child process, for interoperability tests.
 *
 * Each command is one line on the child's stdin, and each reply one line on its stdout. A message's
 * values are in Base64, so that they can contain spaces and line breaks.
 *
 * @module
 */

import { type ChildProcess, spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import { childEnvironment } from "../../../fixtures/brokers/shell.ts";
import { artemisJars } from "../../../fixtures/brokers/mod.ts";

const PROGRAM = fileURLToPath(new URL("JmsPeer.java", import.meta.url));

/** A message as a JMS consumer sees it. */
export type JmsMessage = Readonly<Record<string, string>>;

/** A text message for the JMS producer to send. */
export interface JmsText {
  readonly type: string;
  readonly correlation: string;
  readonly text: string;
  readonly properties?: Readonly<Record<string, string>>;
}

const toBase64 = (text: string): string => Buffer.from(text).toString("base64");

/** A running JMS client. */
export class Jms {
  readonly #child: ChildProcess;
  readonly #closed: Promise<void>;
  readonly #lines: string[] = [];
  #wakeReader: () => void = () => {};
  #hasExited = false;
  #stderr = "";

  private constructor(jars: string, port: number) {
    const args = ["-XX:TieredStopAtLevel=1", "-cp", `${jars}/*`, PROGRAM];
    this.#child = spawn("java", [...args, `tcp://127.0.0.1:${port}`], {
      env: childEnvironment(),
      stdio: "pipe",
    });
    this.#closed = new Promise((resolve) => {
      const onExit = (): void => {
        this.#hasExited = true;
        this.#wakeReader();
        resolve();
      };
      this.#child.on("error", onExit);
      this.#child.on("close", onExit);
    });
    this.#child.stderr?.setEncoding("utf8").on("data", (text: string) => this.#stderr += text);
    let partialLine = "";
    this.#child.stdout?.setEncoding("utf8").on("data", (text: string) => {
      const lines = (partialLine + text).split("\n");
      partialLine = lines.pop() ?? "";
      this.#lines.push(...lines);
      this.#wakeReader();
    });
  }

  /** Starts a client for the broker on `port`, and resolves once it is connected. */
  static async start(port: number): Promise<Jms> {
    const jms = new Jms(await artemisJars(), port);
    await jms.#readReply();
    return jms;
  }

  /** Takes the next message off a queue. */
  async receive(queue: string): Promise<JmsMessage> {
    const reply = await this.#sendCommand(`receive ${queue}`);
    if (reply === "nothing") throw new Error(`Cannot receive from '${queue}': no message arrived`);
    const entries = reply.split(" ").map((word): [string, string] => {
      const separatorIndex = word.indexOf("=");
      return [
        word.slice(0, separatorIndex),
        Buffer.from(word.slice(separatorIndex + 1), "base64").toString(),
      ];
    });
    return Object.fromEntries(entries);
  }

  /** Sends a text message. */
  async send(queue: string, { type, correlation, text, properties = {} }: JmsText): Promise<void> {
    const words = [queue, toBase64(type), toBase64(correlation), toBase64(text)];
    const pairs = Object.entries(properties).map(([name, value]) => `${name}=${toBase64(value)}`);
    await this.#sendCommand(["send", ...words, ...pairs].join(" "));
  }

  /** Closes the client's stdin, and waits for the process to exit. */
  async close(): Promise<void> {
    this.#child.stdin?.end();
    await this.#closed;
  }

  async #sendCommand(line: string): Promise<string> {
    this.#child.stdin?.write(`${line}\n`);
    return await this.#readReply();
  }

  async #readReply(): Promise<string> {
    for (;;) {
      const line = this.#lines.shift();
      if (line !== undefined) return line;
      if (this.#hasExited) {
        throw new Error(
          `Cannot read a reply: the JMS client exited with this stderr: ${this.#stderr}`,
        );
      }
      await new Promise<void>((resolve) => this.#wakeReader = resolve);
    }
  }
}
