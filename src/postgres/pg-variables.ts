/**
 * Returns the environment without PGHOST, PGOPTIONS, PGDATA and the other PG* variables. They describe the user's own
 * servers, and must not affect Strata's.
 */
export function withoutPgVariables(environment: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  return Object.fromEntries(Object.entries(environment).filter(([name]) => !name.startsWith('PG')));
}
