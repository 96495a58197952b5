/**
 * Moves the upgrade steps of the previous release to the page of older releases.
 *
 * `docs/upgrading.md` has one section headed "From X.Y.Z", and then a section that links to
 * `docs/upgrading-older.md`. The older page keeps only what a user must do or check, which is the
 * text under "Before you deploy". The summary of risks and the list of what behaves differently
 * are deleted, so a step must never be only in those.
 *
 * @module
 */

import { type FileContents, mapTexts, OLDER_UPGRADES_PAGE, UPGRADE_PAGE } from "./texts.ts";

const CURRENT_SECTION = /^## From (\d+\.\d+\.\d+)\n[^]*?(?=^## )/m;
const STEPS_HEADING = "### Before you deploy\n\n";
/** Matches up to the next subsection, so that any further subsection moves with the steps. */
const BEHAVIOUR_LIST = /^### What behaves differently\n(?:(?!### ).*\n)*/m;
const FIRST_SECTION = /^(?=## )/m;

/**
 * Returns the files with the current section's steps moved, and an empty section for `version` in
 * its place. Links to the moved section follow it.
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
  const steps = section.replace(BEHAVIOUR_LIST, "").split(STEPS_HEADING)[1] ??
    refuse(UPGRADE_PAGE, "heading 'Before you deploy'");
  if (!FIRST_SECTION.test(olderPage)) refuse(OLDER_UPGRADES_PAGE, "section");

  const anchor = `#from-${previous.replaceAll(".", "")}`;
  return mapTexts(texts, (text, path) => {
    if (path === UPGRADE_PAGE) return page.replace(section, emptySection(version));
    const updated = path === OLDER_UPGRADES_PAGE
      ? olderPage.replace(FIRST_SECTION, () => `## From ${previous}\n\n${steps}`)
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
