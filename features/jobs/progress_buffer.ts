/**
 * Holds the progress that a job's handler reports, until a write of the job's record stores it.
 *
 * A write takes the `latest` report, has it encrypted if the job has personal data (`sealReport`),
 * and calls `stage`. The handler may report again meanwhile, so each report has its own state.
 *
 * @module
 */

import { stringifyStored } from "./record_json.ts";
import type { Sealer } from "./sealing.ts";

/** A value that the handler has reported as its progress. */
export interface Report {
  readonly value: unknown;
  /** The value's JSON, which is compared to detect a change. */
  readonly text: string;
  /**
   * In a run with a `Sealer`: what to store for the value. It is unset until the cipher has
   * answered, and holds undefined if the cipher refuses the value for good.
   */
  sealed: { readonly value: unknown } | undefined;
  isStored: boolean;
}

export class ProgressBuffer {
  #latest: Report | undefined;
  #staged: { readonly value: unknown } | undefined;

  get latest(): Report | undefined {
    return this.#latest;
  }

  /** The progress that writes store. With encryption, it can be older than `latest`. */
  get staged(): { readonly value: unknown } | undefined {
    return this.#staged;
  }

  /** Replaces the latest report. Returns whether the value differs from the previous one. */
  report(value: unknown): "changed" | "repeated" {
    const text = stringifyStored(value);
    const isRepeated = text === this.#latest?.text;
    const sealed = isRepeated ? this.#latest?.sealed : undefined;
    this.#latest = { value, text, sealed, isStored: false };
    return isRepeated ? "repeated" : "changed";
  }

  /**
   * Makes a report the progress that writes store, unless the cipher has refused it.
   *
   * @returns `unsealed` if the report still awaits its encryption, and so needs a later write.
   */
  stage(report: Report, isEncrypted: boolean): "staged" | "refused" | "unsealed" {
    const storable = isEncrypted ? report.sealed : report;
    if (storable === undefined) return "unsealed";
    if (isEncrypted && storable.value === undefined) return "refused";
    this.#staged = storable;
    return "staged";
  }
}

/** Leaves the report unsealed in a key service's outage, so that the state is still written. */
export async function sealReport(sealer: Sealer, report: Report): Promise<void> {
  report.sealed ??= await sealer.sealProgress(report.value).then(
    (value) => ({ value }),
    () => undefined,
  );
}
