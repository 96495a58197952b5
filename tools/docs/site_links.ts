/**
 * Checks a built site: each link leads to a file and an anchor, and nothing is loaded from another host.
 *
 * @module
 */

/** The files of a site by their paths, such as `docs/README.html`. Only pages and styles need their text. */
export type SiteFiles = ReadonlyMap<string, string>;

const HOST = "https://site.invalid";

/**
 * Returns what is wrong, once for each target.
 *
 * @param base The folder of the site on its host, such as `/bq/`.
 */
export function faultsOfSite(files: SiteFiles, base: string = "/"): string[] {
  const faults = new Map<string, string>();
  for (const [path, text] of files) {
    for (const { address, isLoaded } of addressesIn(path, text)) {
      const url = URL.parse(address, HOST + base + path);
      const fault = url === null
        ? "is no address"
        : url.origin === HOST
        ? faultOfTarget(files, url, base)
        : faultOfOutsider(url, isLoaded);
      if (fault) faults.set(url?.href ?? address, `${path}: '${address}' ${fault}`);
    }
  }
  return [...faults.values()];
}

function* addressesIn(
  path: string,
  text: string,
): Generator<{ address: string; isLoaded: boolean }> {
  const pattern = path.endsWith(".css")
    ? /(url\(|@import ?(?=["']))["']?(?!["']|data:)([^"')]+)/g
    : /<(\w+)\s(?:[^>]*?\s)?(?:href|src)="([^"]*)"/g;
  for (const [, tag, address = ""] of text.matchAll(pattern)) {
    yield { address, isLoaded: tag !== "a" };
  }
}

function faultOfOutsider({ protocol }: URL, isLoaded: boolean): string | undefined {
  if (protocol === "file:") return "is a file of this machine";
  return isLoaded && protocol !== "data:" ? "is loaded from another host" : undefined;
}

function faultOfTarget(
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
