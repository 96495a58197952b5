/**
 * The name by which the outbox and jobs both recognize a job's row in the outbox table.
 *
 * @module
 */

/** The `queue` of a job's row. The job's own queue is in a header of the row. */
export const JOB_ROW_QUEUE = "(jobs)";
