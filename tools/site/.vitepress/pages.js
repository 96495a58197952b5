// @ts-check
/**
 * The pages of the site, and their order. The lists in `docs/` give the order, so that it is written once.
 *
 * @module
 */

import { readdirSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { fileURLToPath } from "node:url";

/** @typedef {{ text: string, link: string }} Link */
/** @typedef {{ text: string, items: Link[], collapsed: boolean }} Section */

/** The repository, with a slash at the end. */
export const ROOT = fileURLToPath(new URL("../../../", import.meta.url));

/** The Markdown files that are no pages. */
export const OTHER_FILES = ["tests/**", "transports/**"];

const FOR_CONTRIBUTORS = ["CONTRIBUTING", "docs/architecture", "docs/contributing/"];
const CONTRACT = "docs/contract/";

/** The links at the top of each page. */
export const NAVIGATION = [
  { text: "Manual", link: "/docs/README" },
  { text: "API", link: "/docs/reference/api" },
  { text: "Wire contract", link: `/${CONTRACT}README` },
  { text: "Contributing", link: "/CONTRIBUTING" },
];

/**
 * @param {string} path From the repository's root.
 * @returns {boolean}
 */
export function isPage(path) {
  return path.endsWith(".md") && !OTHER_FILES.some((glob) => path.startsWith(glob.slice(0, -2)));
}

/**
 * @param {string} path From the repository's root.
 * @returns {boolean} False for the pages of the contract and of contributors.
 */
export function isForUsers(path) {
  return ![CONTRACT, ...FOR_CONTRIBUTORS].some((start) => path.startsWith(start));
}

/** @returns {Record<string, Section[]>} The sidebars, by the beginning of their pages' addresses. */
export function sidebars() {
  const sections = readFileSync(`${ROOT}docs/README.md`, "utf8").split(/^## /m).slice(1);
  const manual = sections
    .map((text) => sectionOf(text.split("\n")[0] ?? "", linksOf(text, "docs").filter(isForUsers)))
    .filter(({ items }) => items.length > 0);
  const inside = linksOf(sections.at(-1) ?? "", "docs").filter((path) =>
    !path.startsWith(CONTRACT)
  );
  const contributing = [
    sectionOf("For contributors", [...inside, ...pagesIn("docs/contributing/")]),
  ];
  const start = `${CONTRACT}README.md`;
  const rules = linksOf(readFileSync(ROOT + start, "utf8"), CONTRACT)
    .filter((path) => path.startsWith(CONTRACT));
  return {
    "/": manual,
    [`/${CONTRACT}`]: [sectionOf("Wire contract", [start, ...rules, ...pagesIn(CONTRACT)])],
    ...Object.fromEntries(FOR_CONTRIBUTORS.map((start) => [`/${start}`, contributing])),
  };
}

/** @type {(folder: string) => string[]} */
const pagesIn = (folder) => readdirSync(ROOT + folder).map((name) => folder + name).filter(isPage);

/**
 * @param {string} text Markdown.
 * @param {string} folder The folder of its file.
 * @returns {string[]} The pages that it links, in order.
 */
function linksOf(text, folder) {
  return [...text.matchAll(/\]\(([^)#]+)/g)].map(([, path = ""]) => posix.join(folder, path))
    .filter(isPage);
}

/**
 * @param {string} text
 * @param {string[]} paths
 * @returns {Section}
 */
function sectionOf(text, paths) {
  return { text, collapsed: false, items: [...new Set(paths)].map(linkTo) };
}

/**
 * @param {string} path
 * @returns {Link}
 */
function linkTo(path) {
  if (path === "README.md") {
    return { text: "Overview and quick start", link: "/README" };
  }
  const [, title = path] = /^# (.*)/m.exec(readFileSync(ROOT + path, "utf8")) ??
    [];
  return { text: title.replaceAll("`", ""), link: `/${path}` };
}
