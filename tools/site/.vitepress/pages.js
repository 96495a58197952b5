// @ts-check
/**
 * Decides which files are pages of the site, and builds its navigation. The sidebars follow the
 * tables of contents in `docs/`, so that the order is maintained in one place.
 *
 * @module
 */

import { readdirSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { fileURLToPath } from "node:url";

/** @typedef {{ text: string, link: string }} Link */
/** @typedef {{ text: string, items: Link[], collapsed: boolean }} Section */

/** The absolute path of the repository, with a trailing slash. */
export const ROOT = fileURLToPath(new URL("../../../", import.meta.url));

/** Markdown files that are left out of the site. `isPage` relies on each glob ending in `**`. */
export const OTHER_FILES = ["tests/**", "transports/**"];

const CONTRIBUTOR_PREFIXES = ["CONTRIBUTING", "docs/architecture", "docs/contributing/"];
const CONTRACT = "docs/contract/";

/** The links at the top of each page. */
export const NAVIGATION = [
  { text: "Manual", link: "/docs/README" },
  { text: "API", link: "/docs/reference/api" },
  { text: "Wire contract", link: `/${CONTRACT}README` },
  { text: "Contributing", link: "/CONTRIBUTING" },
];

/**
 * @param {string} path Relative to the repository root.
 * @returns {boolean}
 */
export function isPage(path) {
  return path.endsWith(".md") && !OTHER_FILES.some((glob) => path.startsWith(glob.slice(0, -2)));
}

/**
 * @param {string} path Relative to the repository root.
 * @returns {boolean} False for the wire contract and for contributor docs.
 */
export function isForUsers(path) {
  return ![CONTRACT, ...CONTRIBUTOR_PREFIXES].some((prefix) => path.startsWith(prefix));
}

/** @returns {Record<string, Section[]>} The sidebars, keyed by the URL prefix of their pages. */
export function sidebars() {
  const sections = readFileSync(`${ROOT}docs/README.md`, "utf8").split(/^## /m).slice(1);
  const manualSidebar = sections
    .map((text) =>
      buildSection(text.split("\n")[0] ?? "", linkedPages(text, "docs").filter(isForUsers))
    )
    .filter(({ items }) => items.length > 0);
  // The last section of `docs/README.md` is "For contributors".
  const contributorPages = linkedPages(sections.at(-1) ?? "", "docs").filter((path) =>
    !path.startsWith(CONTRACT)
  );
  const contributorSidebar = [
    buildSection("For contributors", [...contributorPages, ...pagesIn("docs/contributing/")]),
  ];
  // The contract's sidebar lists the pages in the order of its README, then any remaining pages.
  const readme = `${CONTRACT}README.md`;
  const inOrder = linkedPages(readFileSync(ROOT + readme, "utf8"), CONTRACT)
    .filter((path) => path.startsWith(CONTRACT));
  return {
    "/": manualSidebar,
    [`/${CONTRACT}`]: [buildSection("Wire contract", [readme, ...inOrder, ...pagesIn(CONTRACT)])],
    ...Object.fromEntries(CONTRIBUTOR_PREFIXES.map((prefix) => [`/${prefix}`, contributorSidebar])),
  };
}

/** @type {(folder: string) => string[]} */
const pagesIn = (folder) => readdirSync(ROOT + folder).map((name) => folder + name).filter(isPage);

/**
 * @param {string} text Markdown.
 * @param {string} folder The folder against which its links are resolved.
 * @returns {string[]} The pages that it links to, in order.
 */
function linkedPages(text, folder) {
  return [...text.matchAll(/\]\(([^)#]+)/g)].map(([, path = ""]) => posix.join(folder, path))
    .filter(isPage);
}

/**
 * @param {string} title
 * @param {string[]} paths If a path is repeated, its first position counts.
 * @returns {Section}
 */
function buildSection(title, paths) {
  return { text: title, collapsed: false, items: [...new Set(paths)].map(buildLink) };
}

/**
 * @param {string} path
 * @returns {Link} A sidebar entry, labelled with the page's title.
 */
function buildLink(path) {
  if (path === "README.md") {
    return { text: "Overview and quick start", link: "/README" };
  }
  const [, title = path] = /^# (.*)/m.exec(readFileSync(ROOT + path, "utf8")) ??
    [];
  return { text: title.replaceAll("`", ""), link: `/${path}` };
}
