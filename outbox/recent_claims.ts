/**
 * Remembers the tokens with which a `SqlOutboxStore` claimed its latest rows, so that it marks such
 * a row as published only while the row still carries its token.
 *
 * An id alone does not identify a row. After a failover, a replica that was behind gives the ids of
 * the rows that it never received to new rows, and a mark by id would delete those unsent.
 *
 * @module
 */

/** A relay has only a few unmarked claims at a time. The rest is a margin for a shared store. */
const MAX_CLAIMS = 16;

/** Splits the ids of a mark by whether this store has claimed them. */
export interface ClaimsOfRows {
  /** The token of each claimed row's latest claim, without duplicates. */
  readonly tokens: readonly string[];
  readonly unclaimedIds: readonly string[];
}

/** The ids of the latest claims. They stay after a mark, because a mark can be retried. */
export class RecentClaims {
  /** Newest first. */
  readonly #claims: { readonly token: string; readonly ids: Set<string> }[] = [];

  /** Records a claim. Empty claims are ignored, so that polling does not displace the others. */
  add(token: string, ids: readonly string[]): void {
    if (ids.length === 0) return;
    this.#claims.unshift({ token, ids: new Set(ids) });
    this.#claims.splice(MAX_CLAIMS);
  }

  /** Removes rows from a claim once they have failed or been released, which clears their token. */
  forget(token: string, ids: readonly string[]): void {
    const claim = this.#claims.find((claim) => claim.token === token);
    for (const id of ids) claim?.ids.delete(id);
  }

  find(ids: readonly string[]): ClaimsOfRows {
    const tokens: Set<string> = new Set();
    const unclaimedIds: string[] = [];
    for (const id of ids) {
      const claim = this.#claims.find((claim) => claim.ids.has(id));
      if (claim === undefined) unclaimedIds.push(id);
      else tokens.add(claim.token);
    }
    return { tokens: [...tokens], unclaimedIds };
  }
}
