/**
 * Validates and parses a broker's label, such as `production:red`, which shows an operator which
 * broker they are acting on.
 *
 * @module
 */

import { type OptionCheck, refuseOption } from "@bq/core/transport";

const COLOURS = ["red", "yellow", "green", "blue"] as const;

export interface Label {
  readonly text: string;
  readonly colour: (typeof COLOURS)[number];
}

/** Captures a name of up to 40 characters, and the optional colour after a colon. */
const LABEL_PATTERN = new RegExp(`^([^:\\s][^:\\n]{0,39})(?::(${COLOURS.join("|")}))?$`);

/** Throws unless the value has the form `name` or `name:colour`. */
export const checkLabel: OptionCheck = (name, value) => {
  if (typeof value === "string" && LABEL_PATTERN.test(value)) return;
  const expected =
    `a name of at most 40 characters, such as 'staging' or 'live:red'; the colours are ${
      COLOURS.join(", ")
    }`;
  refuseOption(name, value, expected);
};

/** Parses a valid label. The colour defaults to red for `prod…` and `live…`, and otherwise blue. */
export function parseLabel(label: string): Label {
  const [, text = "", colour] = LABEL_PATTERN.exec(label) ?? [];
  return {
    text,
    colour: colour as Label["colour"] ?? (/^(prod|live)/i.test(text) ? "red" : "blue"),
  };
}
