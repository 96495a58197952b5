/**
 * Finds the name that a slip of the hand was meant to be.
 *
 * @module
 */

export { nearest } from "../../../internal/util/nearest.ts";
