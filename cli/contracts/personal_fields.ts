/**
 * Lists a schema's personal fields, and whether each is encrypted, for `bq contracts gdpr`.
 *
 * A field is personal if it has a _mark_, the keyword `x-gdpr-sensitive` that requests encryption,
 * or if its name suggests personal data. Both kinds are listed. Contract: C297.
 *
 * @module
 */

import { audit, mask, sensitivePaths } from "@bq/core/gdpr";
import type { JsonSchema } from "@bq/core/schema";
import { messageOf } from "@bq/core/transport";
import type { Config } from "../setup/config.ts";

/** A field that is marked, or whose name suggests personal data. */
export interface PersonalField {
  readonly urn: string;
  readonly path: string;
  readonly category: string;
  /** Null for a marked field if there is no config to show whether the application encrypts it. */
  readonly encrypted: boolean | null;
  /** The explanation if `encrypted` is false or null. Otherwise empty. */
  readonly why: string;
}

/** Lists the personal fields of one schema, sorted by path. */
export function personalFields(urn: string, schema: JsonSchema, config: Config): PersonalField[] {
  const markedVerdict = verdictIfMarksInvalid(schema) ?? verdictFromConfig(config);
  const marked = sensitivePaths(schema).map(({ path, category }): PersonalField => ({
    urn,
    path,
    category,
    ...(path === ""
      ? { encrypted: false, why: "x-gdpr-sensitive on the whole payload encrypts nothing" }
      : markedVerdict),
  }));
  const why = "the name suggests personal data, but the field is not marked x-gdpr-sensitive";
  const unmarked = audit(schema).map((path) => ({
    urn,
    path,
    category: "",
    encrypted: false,
    why,
  }));
  return [...marked, ...unmarked].sort((a, b) => a.path < b.path ? -1 : 1);
}

/** Whether a field is encrypted, with the reason if it is not or if that is unknown. */
type Verdict = Pick<PersonalField, "encrypted" | "why">;

/**
 * Returns "not encrypted" if the `gdpr` plugin would reject the schema's marks, and otherwise
 * undefined. `mask` throws for the same schemas, so calling it on empty data serves as the test.
 */
function verdictIfMarksInvalid(schema: JsonSchema): Verdict | undefined {
  try {
    mask({}, schema);
    return undefined;
  } catch (error) {
    return { encrypted: false, why: messageOf(error).replace(/^Cannot [^:]*: /, "") };
  }
}

function verdictFromConfig(config: Config): Verdict {
  if (Object.keys(config).length === 0) {
    return {
      encrypted: null,
      why: "marked as sensitive, but without a config bq cannot tell whether it is encrypted",
    };
  }
  const plugins = config.plugins?.filter((item) =>
    typeof item === "object" && item.name === "gdpr"
  );
  // A `gdpr` plugin encrypts if it has a `publish` hook, which `encrypt: false` removes. Any of them
  // may be the one for this field. Without a plugin, the config's `cipher` decides.
  if (plugins?.length ? plugins.every((item) => "publish" in item) : config.cipher !== undefined) {
    return { encrypted: true, why: "" };
  }
  const why = plugins?.length
    ? "gdpr() has 'encrypt: false'"
    : "the config has no 'cipher' and no gdpr() plugin";
  return { encrypted: false, why: `marked as sensitive, but ${why}` };
}
