/**
 * Locates the values of a payload in a schema's output, and under the paths of its issues.
 *
 * @module
 */

import { pathOf, type StandardIssue } from "../api/message.ts";

/** Where a value is. It links to its container, so that deep values share their path. */
export interface Location {
  readonly key: string;
  /** Undefined for a member of the payload itself. */
  readonly outer: Location | undefined;
}

interface IssueNode {
  readonly depth: number;
  readonly children: Map<string, IssueNode>;
  hasIssue: boolean;
}

/** A location's node, if it leads to an issue, and the depth of the deepest issue above it. */
interface IssueMatch {
  readonly node: IssueNode | undefined;
  readonly issueDepth: number;
}

/** Returns what `root` has at a location, or undefined. */
export function valueAt(root: unknown, location: Location | undefined): unknown {
  return location ? Object(valueAt(root, location.outer))[location.key] : root;
}

/** Returns a function that gives the path length of the deepest issue above a value, or -1. */
export function indexIssues(
  issues: readonly StandardIssue[],
): (value: { readonly location: Location }) => number {
  const root = buildIssueTree(issues);
  const rootMatch: IssueMatch = { node: root, issueDepth: root.hasIssue ? 0 : -1 };
  const matches = new Map<Location, IssueMatch>();
  const matchOf = (location: Location | undefined): IssueMatch => {
    if (location === undefined) return rootMatch;
    let match = matches.get(location);
    if (match === undefined) {
      const outer = matchOf(location.outer);
      const node = outer.node?.children.get(location.key);
      match = { node, issueDepth: node?.hasIssue ? node.depth : outer.issueDepth };
      matches.set(location, match);
    }
    return match;
  };
  return ({ location }) => matchOf(location).issueDepth;
}

function buildIssueTree(issues: readonly StandardIssue[]): IssueNode {
  const createNode = (depth: number): IssueNode => ({
    depth,
    children: new Map(),
    hasIssue: false,
  });
  const root = createNode(0);
  for (const issue of Array.from(issues)) {
    let node = root;
    for (const key of pathOf(issue)) {
      if (!node.children.has(key)) node.children.set(key, createNode(node.depth + 1));
      node = node.children.get(key)!;
    }
    node.hasIssue = true;
  }
  return root;
}
