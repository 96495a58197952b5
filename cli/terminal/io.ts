/**
 * The parts of the process that a command uses, as interfaces so that tests can replace them.
 *
 * @module
 */

/** The part of `process.stdout` and `process.stderr` that `bq` uses. */
export interface OutputStream {
  /** True if the stream is a terminal. Only then does `bq` use colours. */
  readonly isTTY?: boolean;
  /** The terminal's width, in characters. If it is missing or 0, tables assume 80. */
  readonly columns?: number;
  /** Writes text. Returns false if the buffer is full, and the caller should wait for `done`. */
  write(text: string, done?: (error?: Error | null) => void): boolean;
  /** Listens for failed writes. */
  on(event: "error", listener: (error: Error) => void): unknown;
}

/** The streams and environment of one command. */
export interface Io {
  /** Supplies piped input, and the answers to confirmation prompts. */
  readonly stdin: AsyncIterable<Uint8Array> & { readonly isTTY?: boolean };
  /** Receives results. */
  readonly stdout: OutputStream;
  /** Receives notes, questions, progress and errors. */
  readonly stderr: OutputStream;
  /** The environment variables, such as `BQ_URL` and `NO_COLOR`. */
  readonly env: Readonly<Record<string, string | undefined>>;
  /** The directory in which `bq` looks for its config, and against which it resolves paths. */
  readonly cwd: string;
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal;
  /** The program's name, as shown in help, hints and shell completion. The default is `bq`. */
  readonly name?: "bq" | "babelqueue";
}
