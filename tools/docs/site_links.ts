/**
 * Checks the links of the site that `site.ts` builds: every internal link must lead to an existing
 * file and anchor, and no resource may be loaded from another host.
 *
 * @module
 */

/** A site's files: text by path, such as `docs/README.html`. Only HTML and CSS need their text. */
export type SiteFiles = ReadonlyMap<string, string>;

/** A placeholder origin for resolving links. A URL with this origin is internal to the site. */
const SITE_ORIGIN = "https://site.invalid";

/**
 * Returns a description of each bad link. A target that is linked many times is reported once.
 *
 * @param base The site's base path on its host, such as `/bq/`.
 */
export function findBadLinks(files: SiteFiles, base: string = "/"): string[] {
  const faultByUrl = new Map<string, string>();
  for (const [path, text] of files) {
    for (const { address, isLoaded } of findUrls(path, text)) {
      const url = URL.parse(address, SITE_ORIGIN + base + path);
      const fault = url === null
        ? "is no address"
        : url.origin === SITE_ORIGIN
        ? findInternalFault(files, url, base)
        : findExternalFault(url, isLoaded);
      if (fault) faultByUrl.set(url?.href ?? address, `${path}: '${address}' ${fault}`);
    }
  }
  return [...faultByUrl.values()];
}

/** Yields a file's URLs. `isLoaded` is true for a resource, such as an image, false for a link. */
function* findUrls(
  path: string,
  text: string,
): Generator<{ address: string; isLoaded: boolean }> {
  const pattern = path.endsWith(".css")
    ? /(url\(|@import ?(?=["']))["']?(?!["']|data:)([^"')]+)/g
    : /<(\w+)\s(?:[^>]*?\s)?(?:href|src)="([^"]*)"/g;
  // In CSS, `tag` is `url(` or `@import`, so every URL there counts as a resource.
  for (const [, tag, address = ""] of text.matchAll(pattern)) {
    yield { address, isLoaded: tag !== "a" };
  }
}

function findExternalFault({ protocol }: URL, isLoaded: boolean): string | undefined {
  if (protocol === "file:") return "is a file of this machine";
  return isLoaded && protocol !== "data:" ? "is loaded from another host" : undefined;
}

function findInternalFault(
  files: SiteFiles,
  { pathname, hash }: URL,
  base: string,
): string | undefined {
  const path = decodeURIComponent(pathname).replace(/\/$/, "/index.html");
  const text = path.startsWith(base) ? files.get(path.slice(base.length)) : undefined;
  if (text === undefined) return "leads nowhere";
  const anchor = decodeURIComponent(hash.slice(1));
  return anchor && !text.includes(` id="${anchor}"`) ? "has no such anchor" : undefined;
}
