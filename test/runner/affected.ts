/** Applies the table of areas.ts to changed paths, and checks that the table covers every test file. */
import { globSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { type Row, ROWS } from './areas.ts';
import { isQuick } from './quick-suite.ts';

export interface Affected {
  readonly files: readonly string[];
  readonly onEveryMajor: readonly string[];
  /**
   * The changed paths that match no row of the test selection table (areas.ts), and therefore select all test files.
   */
  readonly unlisted: readonly string[];
}

const IMPORT = /(?:\bfrom |\bimport ?\(?)'(\.[^']+)'/g;

/**
 * Returns the test files to run after a change to `paths`: those of `npm test`, and those that the change can affect.
 */
export function affectedBy(paths: readonly string[], files: readonly string[], table = ROWS): Affected {
  const sources = paths.filter((path) => !isTestFile(path));
  const applying = new Set(sources.flatMap((path) => rowsOf(path, table)));
  const rows = table.filter((row) => applying.has(row));
  const unlisted = sources.filter((path) => !rows.some((row) => matches(path, row.paths)));
  const users = withImporters(paths);
  const isSelected = (file: string): boolean =>
    unlisted.length > 0 || isQuick(file) || users.has(file) || rows.some((row) => matches(file, row.tests));
  // Some tests must run on every Postgres major version after a shim change (see areas.ts). Do the same when such a
  // test file has itself changed. Otherwise its failure on another version would go unnoticed until the next shim
  // change.
  const runsOnEveryMajor = (file: string): boolean =>
    (paths.includes(file) ? table : rows).some((row) => matches(file, row.onEveryMajor ?? []));
  return { files: files.filter(isSelected), onEveryMajor: files.filter(runsOnEveryMajor), unlisted };
}

/**
 * Checks the test selection table (areas.ts). Returns a message for each test file that no change to the product would
 * select, and for each path in the table that matches no file.
 */
export function tableViolations(files: readonly string[], table = ROWS): string[] {
  const isAboutProduct = (row: Row): boolean => !row.paths.every((path) => path.startsWith('test/'));
  const selected = table.filter(isAboutProduct).flatMap((row) => row.tests);
  const unselected = files.filter((file) => !isQuick(file) && !matches(file, selected));
  const tests = new Set(table.flatMap((row) => [...row.tests, ...(row.onEveryMajor ?? [])]));
  const stale = [
    ...table.flatMap((row) => row.paths).filter((path) => globSync(`${path}*`).length === 0),
    ...[...tests].filter((prefix) => !files.some((file) => file.startsWith(prefix))),
  ];
  return [
    ...unselected.map((file) => `${file}: no row of test/runner/areas.ts selects this test file`),
    ...stale.map((prefix) => `test/runner/areas.ts: no file matches ${prefix}`),
  ];
}

function rowsOf(path: string, table: readonly Row[]): Row[] {
  const rows = table.filter((row) => matches(path, row.paths));
  const exclusive = rows.filter((row) => row.isExclusive);
  return exclusive.length > 0 ? exclusive : rows;
}

function matches(path: string, prefixes: readonly string[]): boolean {
  return prefixes.some((prefix) => path.startsWith(prefix));
}

function isTestFile(path: string): boolean {
  return path.endsWith('.test.ts') && !path.startsWith('examples/');
}

/** Returns `paths` and the test code that imports any of them, directly or through other test code. */
function withImporters(paths: readonly string[]): Set<string> {
  const patterns = ['test/**/*.ts', '{src,tools}/**/*.{test,test-data,contract}.ts', 'src/**/testing/*.ts'];
  const imports = globSync(patterns, { exclude: ['test/node_modules'] }).flatMap((file) =>
    [...readFileSync(file, 'utf8').matchAll(IMPORT)].map(([, name]) => ({ file, target: join(dirname(file), name!) })),
  );
  const importersOf = Map.groupBy(imports, ({ target }) => target);
  const found = new Set(paths);
  for (const path of found) for (const { file } of importersOf.get(path) ?? []) found.add(file);
  return found;
}
