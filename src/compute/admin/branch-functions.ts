/**
 * SQL functions that compare branches. Like the `compute_nodes` view, they are in the schema neon_local_pg and are
 * hidden from dumps (compute-nodes.ts). All of them query the control plane through the function `ask_platform`. Only
 * project owners may call `ask_platform`, because a comparison shows the data of every Postgres role. It writes
 * nothing, so it also works on replicas and in read-only transactions.
 */
import type { Client } from 'pg';
import { ANSWER_BYTES_MAX } from '../../api/control.ts';
import { OWNER_GROUP } from './admin.ts';
import { QUESTION_BYTES_MAX } from './platform-requests.ts';

const LONGEST_FIELD = 'jsonb_each_text(question) ORDER BY length(value) DESC NULLS LAST LIMIT 1';
const NAME_TOO_LONG = `'the name given as % is too long: it has % characters'`;
const QUESTION_PATH = `'strata-question/' || encode(asked, 'hex')`;
const NO_PLATFORM = `'cannot compare branches: this server is not run by a Strata platform'`;

const FUNCTIONS = [
  {
    signature: 'ask_platform(question jsonb)',
    body: `RETURNS jsonb LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
      DECLARE
        asked bytea := convert_to((question || jsonb_build_object('database', current_database()))::text, 'UTF8');
        longest record;
        answer jsonb;
        note text;
      BEGIN
        IF length(asked) > ${QUESTION_BYTES_MAX} THEN
          SELECT key, length(value) AS characters INTO longest FROM ${LONGEST_FIELD};
          RAISE EXCEPTION ${NAME_TOO_LONG}, longest.key, longest.characters USING ERRCODE = 'name_too_long';
        END IF;
        answer := convert_from(pg_read_binary_file(${QUESTION_PATH}, 0, ${ANSWER_BYTES_MAX}, true), 'UTF8');
        IF answer IS NULL THEN
          RAISE EXCEPTION ${NO_PLATFORM} USING ERRCODE = 'feature_not_supported';
        ELSIF answer ? 'message' THEN
          RAISE EXCEPTION USING MESSAGE = answer ->> 'message', ERRCODE = answer ->> 'sqlstate';
        END IF;
        FOR note IN SELECT jsonb_array_elements_text(answer -> 'notes') LOOP
          RAISE NOTICE '%', note;
        END LOOP;
        RETURN answer -> 'rows';
      END $$`,
  },
  {
    signature: 'branch_diff(branch text DEFAULT NULL, base text DEFAULT NULL)',
    body: asking(
      'schema_name text, table_name text, inserted_rows bigint, updated_rows bigint, deleted_rows bigint, note text',
      `'kind', 'tables', 'branch', branch, 'base', base`,
    ),
  },
  {
    signature: 'branch_diff_rows(branch text, table_name text, base text DEFAULT NULL, max_rows integer DEFAULT 1000)',
    body: asking(
      'operation text, key jsonb, before jsonb, after jsonb',
      `'kind', 'rows', 'branch', branch, 'base', base, 'table', table_name, 'max_rows', max_rows`,
    ),
  },
  {
    signature: 'branch_diff_schema(branch text DEFAULT NULL, base text DEFAULT NULL)',
    body: asking('line text', `'kind', 'schema', 'branch', branch, 'base', base`),
  },
];

function asking(columns: string, question: string): string {
  const answer = `neon_local_pg.ask_platform(jsonb_build_object(${question}))`;
  return `RETURNS TABLE (${columns}) LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM jsonb_to_recordset(${answer}) AS found (${columns}) $$`;
}

/** Replaces the function definitions. Existing functions keep their privileges. */
const RENEW_FUNCTIONS = FUNCTIONS.map(
  ({ signature, body }) => `CREATE OR REPLACE FUNCTION neon_local_pg.${signature} ${body}`,
).join(';\n');

/**
 * SQL that creates the functions that compare branches. It grants their privileges before it makes them members of an
 * extension. Postgres then records the grants as initial privileges, which dumps omit.
 */
const CREATE_FUNCTIONS = [
  RENEW_FUNCTIONS,
  'REVOKE ALL ON FUNCTION neon_local_pg.ask_platform FROM PUBLIC',
  `GRANT EXECUTE ON FUNCTION neon_local_pg.ask_platform TO ${OWNER_GROUP}`,
  ...FUNCTIONS.map(({ signature }) => {
    const name = signature.slice(0, signature.indexOf('('));
    return `ALTER EXTENSION plpgsql ADD FUNCTION neon_local_pg.${name}`;
  }),
].join(';\n');

/** Creates the SQL functions that compare branches, in a new schema of the platform. */
export async function createBranchFunctions(client: Client): Promise<void> {
  await client.query(CREATE_FUNCTIONS);
}

/**
 * Creates or updates the SQL functions that compare branches, in the client's database. Does nothing if the database
 * lacks the platform's schema.
 */
export async function renewBranchFunctions(client: Client): Promise<void> {
  const { rows } = await client.query<{ are_there: boolean }>(
    `SELECT to_regprocedure('neon_local_pg.ask_platform(jsonb)') IS NOT NULL AS are_there
       FROM pg_depend
      WHERE classid = 'pg_namespace'::regclass AND objid = to_regnamespace('neon_local_pg') AND deptype = 'e'`,
  );
  // The statements are sent as one string, so that they run in one transaction.
  if (rows[0] !== undefined) await client.query(rows[0].are_there ? RENEW_FUNCTIONS : CREATE_FUNCTIONS);
}
