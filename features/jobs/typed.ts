/**
 * The types that carry a job's result and progress from its definition to its handler and its id.
 *
 * @module
 */

import type { MessageDefinition } from "../../runtime/api/message.ts";
import type { JobContext, JobStatus } from "./types.ts";

/**
 * A message definition that also declares the types of the job's result and progress. They are not
 * checked at run time. Both values are stored as JSON, so a `Date` comes back as a string.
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
 * The brand that carries the result and progress types on a job's definition and id.
 *
 * @internal
 */
export interface Typed<Result = unknown, Progress = unknown> {
  /** Exists only for the type checker. */
  readonly "~job": { readonly result: Result; readonly progress: Progress };
}

/**
 * A message definition with any input type.
 *
 * @internal
 */
// deno-lint-ignore no-explicit-any
export type AnyDefinition<Output = unknown> = MessageDefinition<any, Output>;

/**
 * Accepts only a `Job`, so that a plain definition and `any` fall through to the untyped overload.
 * The condition `0 extends 1 & Definition` is true only for `any`.
 *
 * @internal
 */
export type OnlyJob<Definition> = 0 extends 1 & Definition ? never
  : "~job" extends keyof Definition ? unknown
  : never;

/**
 * Rejects a `Job` and its id, which would otherwise lose their types in an untyped overload.
 *
 * @internal
 */
export interface NoJob {
  /** Must be absent. Only a `Job` and its id have this property. */
  readonly "~job"?: never;
}

/**
 * The payload type that `publish` takes for a definition.
 *
 * @internal
 */
export type InputOf<Definition> = Definition extends MessageDefinition<infer Input, unknown> ? Input
  : never;

/**
 * The result type that a job id carries.
 *
 * @internal
 */
export type ResultOf<Id> = Id extends Typed<infer Result> ? Result : Id;

/**
 * The progress type that a job id carries.
 *
 * @internal
 */
export type ProgressOf<Id> = Id extends Typed<unknown, infer Progress> ? Progress : unknown;

/**
 * The status of a job, with the result and progress types that its id carries.
 *
 * @internal
 */
export type StatusOf<Id> = JobStatus<ResultOf<Id>, ProgressOf<Id>>;

/**
 * The handler type for a definition. For a `Job`, it checks the declared result and progress.
 *
 * @internal
 */
export type HandlerOf<Definition, Data> = Definition extends
  AnyDefinition & Partial<Typed<infer Result, infer Progress>>
  ? (data: Data, ctx: JobContext<Progress>) => Result | PromiseLike<Result>
  : never;
