/**
 * Moves the upgrade steps of the previous release to the page of older releases.
 *
 * `docs/upgrading.md` has one section of steps, headed "From X.Y.Z", and then a table that links
 * the sections of `docs/upgrading-older.md`. The section states its risks to data in one line,
 * which becomes its row in the table.
 *
 * @module
 */

import { type FileContents, mapTexts, OLDER_UPGRADES_PAGE, UPGRADE_PAGE } from "./texts.ts";

const CURRENT_SECTION = /^## From (\d+\.\d+\.\d+)\n[^]*?(?=^## )/m;
const RISKS_LINE = /^\*\*Risks to data:\*\* (.+)$/m;
/** Matches the position after the table's header, where the newest row belongs. */
const FIRST_ROW = /(?<=^\| -+ \| -+ \|\n)/m;
const FIRST_SECTION = /^(?=## )/m;

/**
 * Returns the files with the current section moved, and an empty one for `version` in its place.
 * Links to the moved section follow it.
 *
 * @throws {Error} If a page does not have the form that the module comment describes.
 */
export function archiveUpgradeSteps(texts: FileContents, version: string): FileContents {
  const page = texts.get(UPGRADE_PAGE)!;
  const olderPage = texts.get(OLDER_UPGRADES_PAGE)!;
  const refuse = (path: string, missing: string): never => {
    throw new Error(`Cannot release ${version}: ${path} has no ${missing}`);
  };
  const [section = "", previous = ""] = CURRENT_SECTION.exec(page) ??
    refuse(UPGRADE_PAGE, "section 'From X.Y.Z' before the section on older releases");
  const [, risks] = RISKS_LINE.exec(section) ?? refuse(UPGRADE_PAGE, "line 'Risks to data:'");
  if (!FIRST_ROW.test(page.replace(section, ""))) refuse(UPGRADE_PAGE, "table of older releases");
  if (!FIRST_SECTION.test(olderPage)) refuse(OLDER_UPGRADES_PAGE, "section");

  const anchor = `#from-${previous.replaceAll(".", "")}`;
  const row = `| [${previous}](upgrading-older.md${anchor}) | ${risks} |\n`;
  return mapTexts(texts, (text, path) => {
    if (path === UPGRADE_PAGE) {
      return page.replace(section, emptySection(version)).replace(FIRST_ROW, () => row);
    }
    const updated = path === OLDER_UPGRADES_PAGE
      ? olderPage.replace(FIRST_SECTION, () => section)
      : text;
    return updated.replaceAll(`upgrading.md${anchor})`, `upgrading-older.md${anchor})`);
  });
}

function emptySection(version: string): string {
  return [
    `## From ${version}`,
    "**Risks to data:** None.",
    "### Before you deploy",
    "There is nothing to do.",
    "### What behaves differently",
    "Nothing has changed.",
  ].map((paragraph) => `${paragraph}\n\n`).join("");
}
