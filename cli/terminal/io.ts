/**
 * The parts of the process that a command uses, as interfaces so that tests can replace them.
 *
 * @module
 */

/** The part of `process.stdout` and `process.stderr` that `bq` uses. */
export interface OutputStream {
  /** True if the stream is a terminal. */
  readonly isTTY?: boolean;
  /** The terminal's width, in characters. */
  readonly columns?: number;
  /** Writes text. A result of false means that the buffer is full, so wait for `done`. */
  write(text: string, done?: (error?: Error | null) => void): boolean;
  /** Listens for failed writes. */
  on(event: "error", listener: (error: Error) => void): unknown;
}

/** The streams and environment of one command. */
export interface Io {
  /** Standard input. */
  readonly stdin: AsyncIterable<Uint8Array> & { readonly isTTY?: boolean };
  /** Receives results. */
  readonly stdout: OutputStream;
  /** Receives notes, questions, progress and errors. */
  readonly stderr: OutputStream;
  /** The environment variables. */
  readonly env: Readonly<Record<string, string | undefined>>;
  /** The working directory. */
  readonly cwd: string;
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal;
  /** The program's name, as shown in help, hints and shell completion. The default is `bq`. */
  readonly name?: "bq" | "babelqueue";
}
