/**
 * Reads the records of jobs by their ids, for the tools.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { asError } from "../../../core/thrown.ts";
import { findInPieces } from "../../companion/store/find_pieces.ts";
import { readWorkerRows } from "../../companion/workers/reports.ts";
import {
  decodeRecord,
  type JobRecord,
  MAX_ID_LENGTH,
  recordIdOf,
} from "../../jobs/record_format.ts";
import type { Records, StoredEntry } from "../../jobs/record_store.ts";
import { untilAborted } from "./timers.ts";

/** Yields the unexpired records of these ids. It reads in pages, as job results can be large. */
export async function* readRecords(
  records: Records,
  jobIds: readonly string[],
  signal?: AbortSignal,
): AsyncGenerator<readonly [id: string, record: JobRecord]> {
  const ids = jobIds.filter((id) => id !== "" && id.length <= MAX_ID_LENGTH);
  const pieces = findInPieces(
    ids,
    (page, maxBytes) => untilAborted(fetchPage(records, page, maxBytes), signal),
  );
  for await (const { start, entries } of pieces) {
    for (const [index, stored] of entries.entries()) {
      const record = stored && decodeRecord(stored.data);
      if (record && record.expiresAtMs > records.now()) yield [ids[start + index]!, record];
    }
  }
}

/**
 * Fetches the stored records of these jobs. Credentials created only for searching timers may be
 * refused `find`, so its error is caught inside the call, where it does not count as an outage.
 */
export async function fetchPage(
  records: Records,
  ids: readonly string[],
  maxBytes: number,
): Promise<readonly (StoredEntry | undefined)[]> {
  const { link } = records;
  const keys = ids.map((id) => recordIdOf(link.names.jobs, id));
  const result = await records.call<Awaited<ReturnType<typeof fetchPage>> | Error>(
    "read jobs",
    (store, signal) => store.find(keys, signal, maxBytes).catch(asError),
  );
  if (!(result instanceof Error)) return result;
  // Distinguish an outage from a refusal: if the store is down, listing the workers throws too.
  await readWorkerRows(link, records.now());
  throw new BabelQueueError("unsupported", `Cannot read jobs: ${result.message}`, {
    cause: result,
  });
}
