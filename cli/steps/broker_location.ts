/**
 * Prints which broker a command acts on, and why the command may have found nothing there.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { locate, type Location, locationOf, whyEmpty } from "@bq/core/operations";
import { parseLabel } from "../text/label.ts";
import type { Part } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";

/** Returns the line that names the broker, preceded by its coloured label if it has one. */
export function locationLine({ label }: Session, { text }: Location): Part[] {
  if (label === undefined) return [`  on ${text}`];
  const { text: name, colour } = parseLabel(label);
  return ["  on ", { text: `[${name}]`, style: colour }, ` ${text}`];
}

/** Returns the same information as {@linkcode locationLine}, as fields for `--json` output. */
export function locationJson(
  { label }: Session,
  location: Location,
): { readonly label: string | null; readonly location: Location } {
  return { label: label === undefined ? null : parseLabel(label).text, location };
}

/**
 * After an empty result, prints the broker that was searched and the likely causes.
 *
 * @param reportedMissing Queues already reported as missing, so that the warning is not repeated.
 */
export async function explainEmpty(
  session: Session,
  bq: BabelQueue,
  queues: readonly string[],
  reportedMissing: readonly string[] = [],
): Promise<void> {
  const { out, io: { signal } } = session;
  const causes = (await whyEmpty(bq, queues, { signal }))
    .filter((cause) => !reportedMissing.some((queue) => cause === `'${queue}' does not exist.`));
  if (causes.length === 0 && out.json) return;
  out.note(
    ...locationLine(
      session,
      queues[0] === undefined ? locationOf(bq) : await locate(bq, queues[0]),
    ),
  );
  for (const cause of causes) out.problem("warning", cause);
}
