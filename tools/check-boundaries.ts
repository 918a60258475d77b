/**
 * Checks the layout of the repository: the direction of imports between directories (see layout.ts), import cycles,
 * directory sizes, line widths, meaningless names, default exports, links between Markdown pages, instructions that
 * would run npm's unrelated package, the contents of the client package, the tables that select tests, and generated
 * benchmark results. Prints each violation, and exits with code 1 if there is any. Tests may import anything.
 */
import { globSync, readFileSync } from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { staleResults } from '../bench/results/render.ts';
import { clientViolations } from './client-boundary.ts';
import { ALLOWED, MAX_FILES_PER_DIRECTORY, SUBDIRECTORIES } from './layout.ts';
import { brokenLinks } from './links.ts';

interface Import {
  readonly line: number;
  /** The imported file. Like all paths in this file, it is relative to src/. */
  readonly target: string;
}

const MAX_COLUMNS = 120;
const EMPTY_NAMES = new Set(['utils', 'util', 'helpers', 'common', 'types', 'misc', 'index.ts']);
/** Matches static and dynamic relative imports, including type-only imports. */
const IMPORT = /(?:^(?:import|export|\})[^'"\n]*(?:from )?|\bimport\()'(\.[^']+\.tsx?)'/g;
/** Matches a command that can download `strata` from npm, where that name belongs to an unrelated package. */
const FOREIGN_PACKAGE =
  /\b(?:npx|bunx|(?:npm|pnpm|yarn|bun) (?:exec|dlx|i|install|add))(?: (?!--no )-\S*)* strata(?![\w.-]|@file:)/;

const root = resolve(import.meta.dirname, '..');
const source = join(root, 'src');
const paths = globSync('**', { cwd: source, exclude: ['console/build'] });
const modules = paths.filter((path) => /\.tsx?$/.test(path) && !/\.test\.tsx?$/.test(path));
const linesOf = new Map(modules.map((path) => [path, readFileSync(join(source, path), 'utf8').split('\n')]));
const importsOf = new Map(modules.map((path) => [path, readImports(path)]));

const forbidden = modules.flatMap(forbiddenImports);
const violations = [
  ...brokenLinks(root),
  ...staleResults(),
  ...paths.filter((path) => EMPTY_NAMES.has(basename(path))).map((path) => `src/${path}: a name that says nothing`),
  ...paths.filter((path) => path.endsWith('.test.tsx')).map((path) => `src/${path}: the runner finds only *.test.ts`),
  ...modules.flatMap(defaultExports),
  ...forbidden,
  ...clientViolations(),
  ...crowdedDirectories(),
  ...longLines(),
  ...foreignPackageCommands(),
  // Report cycles only if there is no forbidden import, because one such import can close dozens of cycles.
  ...(forbidden.length > 0 ? [] : cycles()),
];
if (violations.length > 0) {
  console.error(violations.join('\n'));
  process.exit(1);
}

function readImports(path: string): Import[] {
  return linesOf
    .get(path)!
    .flatMap((text, index) =>
      [...text.matchAll(IMPORT)].map(([, specifier]) => ({ line: index + 1, target: join(dirname(path), specifier!) })),
    );
}

function defaultExports(path: string): string[] {
  const index = linesOf.get(path)!.findIndex((text) => /^export default\b/.test(text));
  return index < 0 ? [] : [`src/${path}:${index + 1}: a default export`];
}

function forbiddenImports(path: string): string[] {
  return importsOf.get(path)!.flatMap(({ line, target }) => {
    const reason = whyForbidden(path, target);
    return reason === undefined ? [] : [`src/${path}:${line}: cannot import ${target}: ${reason}`];
  });
}

function whyForbidden(path: string, target: string): string | undefined {
  if (!path.includes('/')) return undefined; // The entry points may import from all directories.
  const [directory, targetDirectory] = [path, target].map((file) => file.split('/')[0]) as [string, string];
  if (directory !== targetDirectory) {
    return ALLOWED[directory]?.includes(targetDirectory)
      ? undefined
      : `${directory}/ does not depend on ${targetDirectory}/`;
  }
  const order = SUBDIRECTORIES[directory] ?? ['.'];
  const [from, to] = [path, target].map((file) => rowOf(file, order)) as [string, string];
  const unlisted = [from, to].find((row) => !order.includes(row));
  if (unlisted !== undefined) return `${directory}/${unlisted} is not listed in tools/layout.ts`;
  return order.indexOf(to) < order.indexOf(from) ? `${directory}/${to} is above ${directory}/${from}` : undefined;
}

/**
 * Finds where a file stands in its directory's import order. `order` lists that directory's subdirectories and some of
 * its files. Returns the file's subdirectory if it is in one, or else the file's name if `order` lists it. Returns `.`
 * for any other file. A feature's `routes/` folder counts as `routes`.
 */
function rowOf(path: string, order: readonly string[]): string {
  const [, name, below] = path.split('/');
  if (below === 'routes') return below;
  return below !== undefined || order.includes(name!) ? name! : '.';
}

/**
 * Returns a message for each line that is too long. This check is needed because the formatters do not wrap comments
 * and strings. In test files only comments are checked, so that patterns and sample data can be longer.
 */
function longLines(): string[] {
  const files = globSync(['{src,bench,test,tools}/**/*.{ts,tsx,c,h,css}', 'src/**/*.sql'], {
    exclude: ['**/node_modules', 'src/console/build'],
  });
  return files.flatMap((path) => {
    const isTest = /^test\/|\.(test|test-data|contract)\.ts$/.test(path);
    const isTooLong = (text: string): boolean =>
      text.replaceAll('\t', '    ').length > MAX_COLUMNS && (!isTest || /^\s*(\/\/|\/?\*)/.test(text));
    return readFileSync(path, 'utf8')
      .split('\n')
      .flatMap((text, index) => (isTooLong(text) ? [`${path}:${index + 1}: over ${MAX_COLUMNS} columns`] : []));
  });
}

function foreignPackageCommands(): string[] {
  const files = globSync(['*.md', '{docs,deploy,examples,src}/**/*.{md,yaml,json,ts,tsx}'], {
    exclude: ['**/node_modules', 'src/console/build'],
  });
  return files.flatMap((path) =>
    readFileSync(path, 'utf8')
      .split('\n')
      .flatMap((text, index) =>
        FOREIGN_PACKAGE.test(text) ? [`${path}:${index + 1}: can run npm's unrelated package: use npx --no --`] : [],
      ),
  );
}

function crowdedDirectories(): string[] {
  const sources = globSync('{src,bench,test,tools}/**/*.{ts,tsx,c,h}', {
    cwd: root,
    exclude: ['**/node_modules'],
  }).filter((path) => !/\.(test|test-data|contract|d)\.tsx?$/.test(path));
  return [...Map.groupBy(sources, dirname)]
    .filter(([, files]) => files.length > MAX_FILES_PER_DIRECTORY)
    .map(
      ([directory, files]) => `${directory}: ${files.length} source files, at most ${MAX_FILES_PER_DIRECTORY} allowed`,
    );
}

/** Returns one message for each import that closes a cycle in a depth-first search. */
function cycles(): string[] {
  const found: string[] = [];
  const visited = new Set<string>();
  const visit = (path: string, trail: readonly string[]): void => {
    if (trail.includes(path)) found.push(`import cycle: ${[...trail.slice(trail.indexOf(path)), path].join(' -> ')}`);
    if (visited.has(path)) return;
    visited.add(path);
    for (const { target } of importsOf.get(path) ?? []) visit(target, [...trail, path]);
  };
  for (const path of modules) visit(path, []);
  return found;
}
