/**
 * Reads where a test file runs from the tags of its module comment.
 *
 * @module
 */

/**
 * The lowest level that runs a file: `deno test`, `npm test`, `npm test -- --short` or `npm run test:all`.
 * A level includes those before it. `live` needs a cloud service, and runs only on request.
 */
export type Level = "unit" | "quick" | "short" | "long" | "live";

/** What a test file says about itself. */
export interface Tags {
  /** `@level`. */
  readonly level: Level;
  /**
   * `@portable`: the level from which Bun and Node run it too. With `smoke`, the short run takes a few cases of
   * the transport suite there, and the long run all. The quick run treats its files as the short run does.
   */
  readonly portable: "short" | "smoke" | "long" | undefined;
  /** `@browser`: it runs on Node alone, because on Deno Playwright needs every permission. */
  readonly browser: boolean;
  /** `@slow`: it takes minutes, so it starts first. */
  readonly slow: boolean;
}

/** The values that each tag allows. */
const VALUES: ReadonlyMap<string, readonly string[]> = new Map([
  ["module", [""]],
  ["level", ["unit", "quick", "short", "long", "live"]],
  ["portable", ["short", "smoke", "long"]],
  ["browser", [""]],
  ["slow", [""]],
]);

/**
 * Reads the tags of a test file.
 *
 * @throws {Error} when it has no level, or a tag or a value is unknown.
 */
export function readTags(file: string, source: string): Tags {
  const comment = source.slice(0, source.indexOf("*/"));
  const tags = new Map<string, string>();
  for (const [, name = "", value = ""] of comment.matchAll(/^ \* @(\w+) *(.*)$/gm)) {
    if (!VALUES.get(name)?.includes(value)) {
      throw new Error(`Cannot run '${file}': '${`@${name} ${value}`.trim()}' is not a known tag`);
    }
    tags.set(name, value);
  }
  if (!tags.has("level")) {
    throw new Error(
      `Cannot run '${file}': its module comment needs '@level' with unit, quick, short or long`,
    );
  }
  return {
    level: tags.get("level") as Level,
    portable: tags.get("portable") as Tags["portable"],
    browser: tags.has("browser"),
    slow: tags.has("slow"),
  };
}
