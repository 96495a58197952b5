/**
 * The label that tells one broker from another, such as `production:red`.
 *
 * @module
 */

import { type OptionCheck, refuseOption } from "@bq/core/transport";

const COLOURS = ["red", "yellow", "green", "blue"] as const;

/** A label, read. */
export interface Label {
  readonly text: string;
  readonly colour: (typeof COLOURS)[number];
}

const FORM = new RegExp(`^([^:\\s][^:\\n]{0,39})(?::(${COLOURS.join("|")}))?$`);

/** Checks a label. */
export const labelForm: OptionCheck = (name, value) => {
  if (typeof value === "string" && FORM.test(value)) return;
  const bound =
    `a name of at most 40 characters, such as 'staging' or 'live:red'; the colours are ${
      COLOURS.join(", ")
    }`;
  refuseOption(name, value, bound);
};

/** Reads a checked label. Without a colour, one that begins like "production" is red, and any other blue. */
export function labelOf(given: string): Label {
  const [, text = "", colour] = FORM.exec(given) ?? [];
  return {
    text,
    colour: colour as Label["colour"] ?? (/^(prod|live)/i.test(text) ? "red" : "blue"),
  };
}
