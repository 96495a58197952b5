/**
 * Remembers the tokens with which a `SqlOutboxStore` claimed its latest rows, so that it marks such
 * a row as published only while the row still carries its token.
 *
 * An id alone does not identify a row. After a failover, a replica that was behind gives the ids of
 * the rows that it never received to new rows, and a mark by id would delete those unsent.
 *
 * @module
 */

/** A relay's marks bring their tokens along, so this limit affects only other callers. */
const MAX_CLAIMS = 16;

/** A row that a relay has published, and the token of the claim in which the relay got it. */
export interface PublishedRow {
  readonly id: string;
  readonly token: string;
}

const rowsByIds: WeakMap<readonly string[], readonly PublishedRow[]> = new WeakMap();

/**
 * Returns the ids to pass to a store's `published` or `markAndClaim`, and remembers their tokens
 * for that array. Those methods take no token, but one store can have two claims with the same id:
 * from before and after a failover, or from two tenants' tables.
 */
export function idsToMark(rows: readonly PublishedRow[]): string[] {
  const ids = rows.map(({ id }) => id);
  rowsByIds.set(ids, rows);
  return ids;
}

/** The ids of the latest claims. They stay after a mark, because a mark can be retried. */
export class RecentClaims {
  readonly #claims: { readonly token: string; readonly ids: Set<string> }[] = [];

  /** Records a claim. Empty claims are ignored, so that polling does not displace the others. */
  add(token: string, ids: readonly string[]): void {
    if (ids.length === 0) return;
    this.#claims.push({ token, ids: new Set(ids) });
    if (this.#claims.length > MAX_CLAIMS) this.#claims.shift();
  }

  /** Removes rows from a claim once they have failed or been released, which clears their token. */
  forget(token: string, ids: readonly string[]): void {
    const claimedIds = this.#idsOf(token);
    for (const id of ids) claimedIds?.delete(id);
  }

  /** Counts how many of `ids` a claim has. If it is no longer remembered, it may have them all. */
  countIds(token: string, ids: readonly string[]): number {
    const claimedIds = this.#idsOf(token);
    return ids.filter((id) => claimedIds?.has(id) ?? true).length;
  }

  #idsOf(token: string): Set<string> | undefined {
    return this.#claims.find((claim) => claim.token === token)?.ids;
  }

  /**
   * Groups the ids of a mark by the token that their rows must still carry. A relay's ids always
   * have one. Another caller's id is under each of its recent claims, or else under `undefined`.
   */
  groupByToken(ids: readonly string[]): Map<string | undefined, string[]> {
    const groups: Map<string | undefined, string[]> = new Map();
    const add = (token: string | undefined, id: string): void => {
      if (!groups.has(token)) groups.set(token, []);
      groups.get(token)!.push(id);
    };
    const relayRows = rowsByIds.get(ids);
    if (relayRows !== undefined) {
      for (const { id, token } of relayRows) add(token, id);
      return groups;
    }
    for (const id of ids) {
      const claims = this.#claims.filter((claim) => claim.ids.has(id));
      if (claims.length === 0) add(undefined, id);
      for (const claim of claims) add(claim.token, id);
    }
    return groups;
  }
}
