/**
 * Validates bodies with the published Python SDK, for `python_validation_test.ts`. A child process
 * runs `python_decode.py`, which reads one base64 body per line and answers each with a line of
 * JSON.
 *
 * @module
 */

import { spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import { childEnvironment } from "../../fixtures/brokers/shell.ts";
import { python } from "../../fixtures/interop/python.ts";

const PROGRAM = fileURLToPath(
  new URL("../../fixtures/interop/peers/python_decode.py", import.meta.url),
);

/** The Python SDK's result for a body. */
export interface PythonAnswer {
  /** Whether the SDK considers the body poison. */
  readonly status: "ok" | "poison";
  /** The result of the SDK's `decode`: `envelope`, `empty`, or the name of an error. */
  readonly decoded: string;
  readonly urn: string;
  readonly accepts: boolean;
  /** The members that the SDK warns about, sorted. */
  readonly warnings: readonly string[];
  /** The copy with one more attempt, in base64. Null if the body is poison or encoding fails. */
  readonly retry: string | null;
}

/** A running validator. */
export interface PythonValidator {
  /** Validates a batch of bodies, and returns the results in the same order. */
  validator(bodies: readonly Uint8Array[]): Promise<PythonAnswer[]>;
  /** Closes the process's input, and waits for it to exit. */
  close(): Promise<void>;
}

interface PendingRequest {
  resolve(answer: PythonAnswer): void;
  reject(error: Error): void;
}

/** Starts a validator. */
export async function startPythonValidator(): Promise<PythonValidator> {
  const env = childEnvironment({ PYTHONPATH: await python(), PYTHONDONTWRITEBYTECODE: "1" });
  const child = spawn("python3", [PROGRAM], { env, stdio: "pipe" });
  const pending: PendingRequest[] = [];
  let errorOutput = "";
  let hasExited = false;
  const onExit = (): void => {
    hasExited = true;
    for (const { reject } of pending.splice(0)) {
      reject(new Error(`The Python process exited before answering: ${errorOutput}`));
    }
  };
  const closed = new Promise<void>((resolve) => {
    child.on("error", (error) => {
      errorOutput += error.message;
      onExit();
      resolve();
    });
    child.on("close", () => {
      onExit();
      resolve();
    });
  });
  child.stdin.on("error", () => {}); // The "close" listener reports that the process exited.
  child.stderr.setEncoding("utf8").on("data", (text: string) => errorOutput += text);
  let partialLine = "";
  child.stdout.setEncoding("utf8").on("data", (text: string) => {
    const lines = (partialLine + text).split("\n");
    partialLine = lines.pop() ?? "";
    for (const line of lines) {
      const answer = JSON.parse(line) as PythonAnswer | { readonly error: string };
      const request = pending.shift();
      if ("error" in answer) request?.reject(new Error(`The Python SDK failed: ${answer.error}`));
      else request?.resolve(answer);
    }
  });
  return {
    async validator(bodies) {
      if (hasExited) throw new Error("The Python process has already exited");
      const answers = bodies.map(() =>
        new Promise<PythonAnswer>((resolve, reject) => pending.push({ resolve, reject }))
      );
      child.stdin.write(bodies.map((body) => `${Buffer.from(body).toString("base64")}\n`).join(""));
      return await Promise.all(answers);
    },
    async close() {
      child.stdin.end();
      await closed;
    },
  };
}
