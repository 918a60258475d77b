/** The definition of a tool, and the arguments that several tools share. Names are those of Neon's MCP server. */
import type { ToolAnnotations } from '@modelcontextprotocol/server';
import * as z from 'zod';
import type { Caller } from './caller.ts';
import { DEFAULT_MAX_ROWS, DEFAULT_TIMEOUT_SECONDS } from './databases.ts';
import type { Reply } from './replies.ts';

export interface Tool {
  readonly title: string;
  readonly description: string;
  readonly annotations: ToolAnnotations;
  readonly inputSchema: z.ZodObject;
  run(input: unknown, caller: Caller): Promise<Reply>;
}

export type Tools = Readonly<Record<string, Tool>>;

interface Definition<Shape extends z.ZodRawShape> {
  readonly title: string;
  readonly description: string;
  /** What the tool can do to existing branches. */
  readonly effect: 'reads' | 'adds' | 'destroys';
  /** True if the tool runs the MCP client's SQL, which can reach other servers, for example with dblink. */
  readonly runsSql?: true;
  readonly input: Shape;
  run(input: z.output<z.ZodObject<Shape>>, caller: Caller): Promise<Reply>;
}

export function tool<Shape extends z.ZodRawShape>({ effect, runsSql, input, ...rest }: Definition<Shape>): Tool {
  const annotations = {
    title: rest.title,
    readOnlyHint: effect === 'reads',
    destructiveHint: effect === 'destroys',
    idempotentHint: effect === 'reads',
    openWorldHint: runsSql === true,
  };
  // Reject unknown arguments. A misspelled `branchId` would otherwise select the default branch.
  return { ...rest, annotations, inputSchema: z.strictObject(input) };
}

/** Text that Postgres can receive. The protocol ends a string at a zero byte. */
export function text(description: string): z.ZodString {
  return z
    .string()
    .min(1)
    .refine((value) => !value.includes('\0') && value.isWellFormed(), 'contains a zero byte or an unpaired surrogate')
    .describe(description);
}

export function count(max: number, description: string): z.ZodOptional<z.ZodNumber> {
  return z.number().int().min(1).max(max).describe(description).optional();
}

export const projectId = text('ID or name of the project. Optional if there is only one.').optional();
export const branchId = text('ID or name of the branch');
export const databaseName = text('Name of the database. Default: the first database.').optional();
export const inDatabase = {
  projectId,
  branchId: text('ID or name of the branch. Default: the default branch.').optional(),
  databaseName,
};
export const timeoutSeconds = count(3600, `Time limit of the whole call. Default: ${DEFAULT_TIMEOUT_SECONDS}.`);
export const maxRows = count(1000, `Rows to return for each statement. Default: ${DEFAULT_MAX_ROWS}.`);
export const sqlStatements = z.array(text('One SQL statement')).min(1);
