/** The MCP tools that run the client's SQL. databases.ts decides where it runs. */
import * as z from 'zod';
import { NO_OUTBOUND } from '../api/settings/read-only-settings.ts';
import { worstLock } from '../api/v2/rehearsal/worst-lock.ts';
import { rehearse } from '../library/rehearsal.ts';
import { assertCopyable } from './caller.ts';
import { withDirectSession, withSession } from './databases.ts';
import type { Reply } from './replies.ts';
import type { SqlSession } from './sql-session.ts';
import { finalReply, sqlReply } from './sql-replies.ts';
import { inDatabase, maxRows, sqlStatements, text, timeoutSeconds, tool, type Tools } from './tool.ts';

const READ_ONLY = 'On a branch that is not your own, it can only read.';
const PLAN_LINES_MAX = 1000;

export const sqlTools: Tools = {
  run_sql: tool({
    title: 'Run SQL',
    description:
      'Run SQL in a new session. Several statements form one transaction, unless they contain COMMIT. ' +
      `Send VACUUM or CREATE INDEX CONCURRENTLY alone. ${READ_ONLY}`,
    effect: 'destroys',
    runsSql: true,
    input: { sql: text('One or more SQL statements'), ...inDatabase, maxRows, timeoutSeconds },
    async run({ sql, ...input }, caller) {
      return withSession(caller, await caller.target(input), input, async (session) => {
        await session.run(sql);
        return finalReply(session);
      });
    },
  }),

  run_sql_transaction: tool({
    title: 'Run a transaction',
    description: `Run statements in one transaction, which is rolled back if one fails. ${READ_ONLY}`,
    effect: 'destroys',
    runsSql: true,
    input: { sqlStatements, ...inDatabase, maxRows, timeoutSeconds },
    async run({ sqlStatements: statements, ...input }, caller) {
      return withSession(caller, await caller.target(input), input, async (session) => {
        await session.runQuietly('BEGIN');
        for (const [index, sql] of statements.entries()) {
          const isDone = await session.run(sql);
          if (isDone && (session.isInTransaction || index === statements.length - 1)) continue;
          const reply = sqlReply(session);
          const ended = 'A statement ended the transaction, so the later ones did not run. Omit COMMIT and ROLLBACK.';
          const data = { statement_index: index, ...reply.data };
          return { ...reply, ...(isDone && { message: ended }), data, isError: true };
        }
        if (session.isInTransaction) await session.runQuietly('COMMIT');
        return sqlReply(session);
      });
    },
  }),

  explain_sql_statement: tool({
    title: 'Explain a statement',
    description: `Show the plan of one statement. With analyze, it runs, and is then rolled back. ${READ_ONLY}`,
    // A rollback does not undo everything, such as nextval(), so this tool is not read-only.
    effect: 'adds',
    runsSql: true,
    input: {
      sql: text('One SQL statement, without EXPLAIN'),
      ...inDatabase,
      analyze: z.boolean().describe('Measure actual times and row counts. Default: true.').optional(),
      timeoutSeconds,
    },
    async run({ sql, analyze = true, ...input }, caller) {
      const asked = { ...input, maxRows: PLAN_LINES_MAX };
      return withSession(caller, await caller.target(input), asked, async (session) => {
        await session.runQuietly('BEGIN');
        await session.runQuietly(NO_OUTBOUND);
        await session.runOne(`EXPLAIN (${analyze ? 'ANALYZE, BUFFERS' : 'COSTS'}) ${sql}`);
        await session.runQuietly('ROLLBACK');
        return sqlReply(session, { '42601': 'Pass one valid statement, without EXPLAIN.' });
      });
    },
  }),

  rehearse_migration: tool({
    title: 'Rehearse a migration',
    description:
      'Run a migration on a temporary copy of a branch, and measure it: the duration of each statement, the locks ' +
      'that would block reads or writes, the rewritten tables, and the diff. The branch itself is not changed.',
    effect: 'adds',
    runsSql: true,
    input: {
      sqlStatements: sqlStatements.describe('Each commits separately, unless you include BEGIN and COMMIT'),
      ...inDatabase,
      timeoutSeconds,
    },
    async run({ sqlStatements: statements, ...input }, caller) {
      const target = await caller.target(input);
      assertCopyable(target);
      let failed: Reply | undefined;
      const migrate = async (session: SqlSession): Promise<number> => {
        for (const sql of statements) await session.run(sql);
        const reply = finalReply(session);
        if (reply.isError === true) failed = { ...reply, data: { error: session.output.error } };
        return failed === undefined ? 0 : 1;
      };
      const report = await rehearse(
        caller.api,
        target.branch,
        (copy) => withDirectSession(caller, target, input, migrate, { copy }),
        { signal: caller.signal },
      );
      const worst = worstLock(report)?.statement.number;
      const outcome = [
        failed?.message ?? 'The migration succeeded.',
        ...(report.unjudged ? ['That may not hold for production: read data.unjudged.'] : []),
        ...(worst === undefined ? [] : [`Check the locks and rewrites, above all of statement ${worst}.`]),
        ...(report.statements.some((each) => each.nonblocking_sql)
          ? ['Prefer the nonblocking_sql of a statement.']
          : []),
      ].join(' ');
      const message = `${outcome} The copy was deleted, and the branch is unchanged.`;
      return { message, data: { ...failed?.data, ...report }, isError: failed !== undefined };
    },
  }),
};
