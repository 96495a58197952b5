/**
 * The process as a command sees it. Tests pass their own.
 *
 * @module
 */

/** The part of `process.stdout` and `process.stderr` that `bq` uses. */
export interface OutputStream {
  /** True on a terminal. */
  readonly isTTY?: boolean;
  /** The terminal's width. */
  readonly columns?: number;
  /** Writes text. If it returns false, wait for `done`. */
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
  /** The environment. */
  readonly env: Readonly<Record<string, string | undefined>>;
  /** The working directory. */
  readonly cwd: string;
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal;
  /** The name by which the command was started, for help, hints and shell completion. The default is `bq`. */
  readonly name?: "bq" | "babelqueue";
}
