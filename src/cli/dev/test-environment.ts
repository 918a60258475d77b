/**
 * The environment of tests under `strata dev -- PROGRAM`. Programs prefer their environment to `.env.test`, and tests
 * erase their database, so tests must get that file's database and not the one with the development data.
 */
import { CliError } from '../../base/cli-error.ts';
import { placesIn, withParametersOf } from '../../library/environment/connection-text.ts';
import type { Variables } from '../../library/environment/variable-groups.ts';
import type { EnvPlan } from './env-plan.ts';

export type Mode = 'development' | 'test';

const TEST_WORD = new RegExp(
  '^(?:tests?|testing|r?spec|e2e|integration|coverage|' +
    '(?:vi|py|unit)test|jest|mocha|ava|cypress|playwright|phpunit|pest|tox)$',
);
const DEVELOPMENT_WORD = /^(?:dev|develop|development|start|serve|server|runserver|studio|console|migrate|psql)$/;
const MODE_VARIABLES = ['NODE_ENV', 'APP_ENV', 'RAILS_ENV', 'MIX_ENV'];

export interface TestRequest {
  readonly plan: Pick<EnvPlan, 'tests' | 'obstacles'>;
  /** The program's environment in development, and the names in it that lead to the branch. */
  readonly development: Variables;
  readonly names: readonly string[];
  /** The variables that always get the connection string. */
  readonly variables: readonly string[];
  /** The branch's connection string for libpq. */
  readonly url: string;
  /** Builds an environment in which every variable leads to one database. */
  readonly environmentFor: (url: string) => Variables;
}

/** Returns undefined if the command shows no mode. */
export function modeOf(command: readonly string[], shell: Variables): Mode | undefined {
  // The name of a directory says nothing.
  const words = command.flatMap((part) =>
    part
      .replace(/\S*[/\\]/g, '')
      .toLowerCase()
      .split(/[^a-z\d]+/),
  );
  const modes = MODE_VARIABLES.map((name) => shell[name] ?? '');
  if ([...words, ...modes].some((word) => TEST_WORD.test(word))) return 'test';
  return words.some((word) => DEVELOPMENT_WORD.test(word)) ? 'development' : undefined;
}

export function environmentOfMode(mode: Mode | undefined, request: TestRequest): Variables {
  const { plan, development, names, variables } = request;
  const valuesOf = (name: string): string[] => [...new Set(plan.tests.flatMap((values) => values[name] || []))];
  const differing = names.find((name) => valuesOf(name).some((each) => target(each) !== target(development[name]!)));
  if (differing === undefined || mode === 'development') return development;
  if (mode === undefined) {
    const next = 'add --mode test if the program runs tests, or else --mode development';
    throw new CliError(`an env file for tests has its own ${differing}: ${next}`, 2);
  }
  const [own, ...others] = variables.flatMap(valuesOf);
  const isUsable = own !== undefined && others.every((each) => each === own) && /^postgres(ql)?:/.test(own);
  // Whatever the files for tests leave open must not lead to the development data either.
  const apart = new URL(request.url);
  apart.pathname += '_test';
  const environment = { ...request.environmentFor(isUsable && URL.canParse(own) ? own : apart.href) };
  for (const name of names) {
    const values = valuesOf(name);
    if (values.length === 1) environment[name] = values[0];
    if (values.length <= 1) continue;
    // The files disagree, so each program must read its own.
    if (plan.obstacles.length > 0) {
      throw new CliError(`the env files for tests differ in ${name}, so it cannot be set, but ${plan.obstacles[0]}`);
    }
    delete environment[name];
  }
  return environment;
}

/** Leaves out what only selects a login or its verification. */
function target(value: string): string {
  const places = placesIn(value).map(({ host, port, database }) => [host, port, database]);
  return places.length === 0 ? value : JSON.stringify([places, withParametersOf(value, 'postgresql:///')]);
}
