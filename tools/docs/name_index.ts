/**
 * Renders the list of exported names that the documentation site appends to `reference/api.md`.
 *
 * Most modules get one alphabetical list. The root module has too many names for that, so it is
 * split into the groups that its module comment defines.
 *
 * @module
 */

/** An entry point, with its top-level names. */
export interface DocumentedModule {
  /** The import specifier, such as `@bq/core/jobs`. */
  readonly specifier: string;
  /** The URL path of the module's pages. */
  readonly folder: string;
  readonly names: readonly string[];
}

const COMMON_HEADING = "Most used";
const CODEC_HEADING = "Low-level codec";

/** Renders a module as a heading and an alphabetical list of links. */
export function renderModule({ specifier, folder, names }: DocumentedModule): string {
  return names.length === 0
    ? ""
    : `\n## \`${specifier}\`\n\n${renderLinks(sorted(names), folder)}\n`;
}

/**
 * Renders the root module: the most used names first, then the others, and the codec last.
 *
 * @param source The text of `mod.ts`.
 * @throws {Error} If a section of the module comment is missing, or links a name that has no page.
 */
export function renderRootModule(
  { specifier, folder, names }: DocumentedModule,
  source: string,
): string {
  const common = namesInSection(source, COMMON_HEADING);
  const codec = namesInSection(source, CODEC_HEADING);
  const grouped = [...common, ...codec];
  const unknownName = grouped.find((name) => !names.includes(name));
  if (unknownName !== undefined) {
    throw new Error(`Cannot link '${unknownName}' from mod.ts: the API reference has no such page`);
  }
  const others = sorted(names.filter((name) => !grouped.includes(name)));
  const renderGroup = (heading: string, group: readonly string[]): string =>
    `\n### ${heading}\n\n${renderLinks(group, folder)}\n`;
  return `\n## \`${specifier}\`\n` + renderGroup(COMMON_HEADING, common) +
    renderGroup("Other names", others) + renderGroup(CODEC_HEADING, codec);
}

/** Returns the names that a section of the module comment links, in their order. */
function namesInSection(source: string, heading: string): string[] {
  const section = new RegExp(`^ \\* ## ${heading}$([^]*?)^ \\* (?:## |@)`, "m").exec(source)?.[1];
  if (section === undefined) {
    throw new Error(`Cannot group the root's names: mod.ts has no section '${heading}'`);
  }
  return section.match(/(?<=\{@linkcode )\w+/g) ?? [];
}

function sorted(names: readonly string[]): string[] {
  return names.toSorted((left, right) => left.localeCompare(right, "en"));
}

function renderLinks(names: readonly string[], folder: string): string {
  return names.map((name) => `[\`${name}\`](${folder}/~/${name}.html)`).join(", ");
}
