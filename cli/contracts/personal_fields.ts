/**
 * Lists the personal fields of schemas, and says whether each is encrypted. Contract: C297.
 *
 * @module
 */

import { audit, mask, sensitivePaths } from "@bq/core/gdpr";
import type { JsonSchema } from "@bq/core/schema";
import { messageOf } from "@bq/core/transport";
import type { Config } from "../setup/config.ts";

/** A field that is marked, or whose name sounds personal. */
export interface PersonalField {
  readonly urn: string;
  readonly path: string;
  readonly category: string;
  /** Null for a marked field when there is no config to say whether the application encrypts. */
  readonly encrypted: boolean | null;
  /** The reason where `encrypted` is not true. */
  readonly why: string;
}

/** Lists the fields of one schema, by path. */
export function personalFields(urn: string, schema: JsonSchema, config: Config): PersonalField[] {
  const ofMarks = faultOf(schema) ?? encryptionOf(config);
  const marked = sensitivePaths(schema).map(({ path, category }): PersonalField => ({
    urn,
    path,
    category,
    ...(path === ""
      ? { encrypted: false, why: "a mark on the whole payload encrypts nothing" }
      : ofMarks),
  }));
  const why = "its name sounds personal, and it has no mark";
  const unmarked = audit(schema).map((path) => ({
    urn,
    path,
    category: "",
    encrypted: false,
    why,
  }));
  return [...marked, ...unmarked].sort((a, b) => a.path < b.path ? -1 : 1);
}

type Verdict = Pick<PersonalField, "encrypted" | "why">;

/** `mask` refuses the schemas that the plugin refuses. */
function faultOf(schema: JsonSchema): Verdict | undefined {
  try {
    return void mask({}, schema);
  } catch (error) {
    return { encrypted: false, why: messageOf(error).replace(/^Cannot [^:]*: /, "") };
  }
}

function encryptionOf(config: Config): Verdict {
  if (Object.keys(config).length === 0) {
    return { encrypted: null, why: "marked; there is no config that shows a cipher" };
  }
  const plugin = config.plugins?.find((one) => typeof one === "object" && one.name === "gdpr");
  if (plugin === undefined ? config.cipher !== undefined : "publish" in plugin) {
    return { encrypted: true, why: "" };
  }
  const why = plugin ? "gdpr() has 'encrypt: false'" : "the config has no 'cipher' and no gdpr()";
  return { encrypted: false, why: `marked, but ${why}` };
}
