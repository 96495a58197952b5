/**
 * The types that carry a job's result and progress from its definition to its handler and its id.
 *
 * The parameters of a test double have the types of both overloads at once. So that it can pass them
 * on, `InputOf` and `HandlerOf` fall back to what the untyped overload takes. TypeScript uses that
 * branch only for a type with a constraint, which is why the methods give them `Definition & object`.
 *
 * @module
 */

// deno-lint-ignore-file no-explicit-any

import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { JobContext, JobHandler, JobStatus } from "./types.ts";

/**
 * A definition, with the types of its job's result and progress. Nothing is checked at run time.
 * Both are stored as JSON, so a `Date` comes back as a string.
 *
 * @example Name the types once
 * ```ts
 * import { defineMessage } from "@bq/core";
 * import type { Job } from "@bq/core/jobs";
 * import { z } from "zod";
 *
 * const Message = defineMessage("urn:babel:users:export", z.object({ user: z.number() }));
 * const Export: Job<typeof Message, { url: string }, { percent: number }> = Message;
 * ```
 */
export type Job<Definition extends AnyDefinition, Result = unknown, Progress = unknown> =
  & Definition
  & Partial<Typed<Result, Progress>>;

/**
 * The id of a {@linkcode Job}: a string from which `result`, `status` and `watch` infer their
 * types. `publish` returns one. For an id from a URL, write `id as JobId<typeof Export>`.
 */
export type JobId<Definition> = Definition extends Partial<Typed<infer Result, infer Progress>>
  ? string & Typed<Result, Progress>
  : string;

/**
 * The mark of a typed job and of its id.
 *
 * @internal
 */
export interface Typed<Result = unknown, Progress = unknown> {
  /** Exists only for the type checker. */
  readonly "~job": { readonly result: Result; readonly progress: Progress };
}

/**
 * A definition with any input.
 *
 * @internal
 */
export type AnyDefinition<Output = unknown> = MessageDefinition<any, Output>;

/**
 * Accepts only a `Job`, so that a plain definition and `any` go on to the untyped overload.
 *
 * @internal
 */
export type OnlyJob<Definition> = 0 extends 1 & Definition ? never
  : "~job" extends keyof Definition ? unknown
  : never;

/**
 * Refuses a `Job` and its id, which would otherwise lose their types in an untyped overload.
 *
 * @internal
 */
export interface NoJob {
  /** Only a `Job` has it. */
  readonly "~job"?: never;
}

/**
 * The data that is published with a definition.
 *
 * @internal
 */
export type InputOf<Definition> = Definition extends MessageDefinition<infer Input, unknown> ? Input
  : any;

/**
 * The result behind an id.
 *
 * @internal
 */
export type ResultOf<Id> = Id extends Typed<infer Result> ? Result : Id;

/**
 * The progress behind an id.
 *
 * @internal
 */
export type ProgressOf<Id> = Id extends Typed<unknown, infer Progress> ? Progress : unknown;

/**
 * The status behind an id.
 *
 * @internal
 */
export type StatusOf<Id> = JobStatus<ResultOf<Id>, ProgressOf<Id>>;

/**
 * The handler of a `Job`.
 *
 * @internal
 */
export type HandlerOf<Definition, Data> = Definition extends
  AnyDefinition & Partial<Typed<infer Result, infer Progress>>
  ? (data: Data, ctx: JobContext<Progress>) => Result | PromiseLike<Result>
  : JobHandler<Data>;
