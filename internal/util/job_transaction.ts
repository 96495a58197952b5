/**
 * Lets `withTransaction` tell `Jobs` of its transaction, without either importing the other. A job
 * may commit its own next run in that transaction; see `features/jobs/outbox_rows.ts`.
 *
 * @module
 */

/** The part of a job's run, `ctx["~run"].job`, that `withTransaction` uses. */
export interface JobTransactionState {
  /** The function that `jobs.handle` received. Set once the run has passed all middleware. */
  handler: unknown;
  /** Set while `handler` runs its transaction, if `withTransaction` itself returned `handler`. */
  transaction: { readonly client: unknown } | undefined;
}
