/**
 * The process as a command sees it. Tests pass their own.
 *
 * @module
 */

/** What `bq` needs of `process.stdout` and `process.stderr`. */
export interface OutputStream {
  /** True on a terminal. */
  readonly isTTY?: boolean;
  /** The terminal's width. */
  readonly columns?: number;
  /** Writes; false asks to wait for `done`. */
  write(text: string, done?: (error?: Error | null) => void): boolean;
  /** Listens for failed writes. */
  on(event: "error", listener: (error: Error) => void): unknown;
}

/** The surroundings of one command. */
export interface Io {
  /** Standard input. */
  readonly stdin: AsyncIterable<Uint8Array> & { readonly isTTY?: boolean };
  /** Gets results. */
  readonly stdout: OutputStream;
  /** Gets notes, questions, progress and errors. */
  readonly stderr: OutputStream;
  /** The environment. */
  readonly env: Readonly<Record<string, string | undefined>>;
  /** The folder from which paths start. */
  readonly cwd: string;
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal;
}
