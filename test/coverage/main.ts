/**
 * Measures the line coverage of `src/` in the current directory, which may be a checkout of another commit:
 *
 *   bin/node test/coverage/main.ts RESULT.json npm run test:all
 *
 * Prints the coverage of each directory, and writes the lines that did not run to the result file. If that file exists,
 * the run adds to it. Code that runs in a browser counts as not covered.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, existsSync, globSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { SourceMap, type SourceMapping } from 'node:module';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { transformSync } from 'esbuild';
import type { Sample } from './probe.ts';

/** A line of generated code: the offset of its first token, and the source position of that token. */
type CodeLine = SourceMapping & { readonly offset: number };

const [resultPath, program, ...args] = process.argv.slice(2);
if (resultPath === undefined || program === undefined) throw new Error('usage: main.ts RESULT.json COMMAND...');

/** For each script, 1 at each offset that has run. */
const executed = new Map<string, Uint8Array>();

function collect(directory: string): void {
  for (const path of globSync(join(directory, '*.json'))) {
    for (const [url, ranges] of JSON.parse(readFileSync(path, 'utf8')) as Sample) {
      const file = relative('', fileURLToPath(url));
      if (!/^(?:src|dist)\//.test(file) || !existsSync(file)) continue;
      const all = executed.getOrInsertComputed(file, () => new Uint8Array(readFileSync(file, 'utf8').length));
      const isRun = new Uint8Array(all.length);
      for (const [start, end, count] of ranges) isRun.fill(Math.sign(count), start, end);
      for (const [start, end, count] of ranges)
        if (count > 0) for (let at = start; at < end; at++) all[at]! |= isRun[at]!;
    }
    rmSync(path);
  }
}

function lineOffsets(text: string): number[] {
  return [0, ...text.matchAll(/\n/g).map(({ index }) => index + 1)];
}

function codeLines(code: string, mapText: string): CodeLine[] {
  const [map, offsets] = [new SourceMap(JSON.parse(mapText)), lineOffsets(code)];
  return code.split('\n').flatMap((text, line) => {
    const column = /^\s*(?=[^\s/*)\]}])(?!import |export [{*])/.exec(text)?.[0].length;
    if (column === undefined) return [];
    const entry = map.findEntry(line, column) as SourceMapping;
    return entry.generatedLine === line ? [{ ...entry, offset: offsets[line]! + column }] : [];
  });
}

/** Returns the numbers of the lines that ran in a bundle, for each source file. */
function bundledLines(): Map<string, Set<number>> {
  const lines = new Map<string, Set<number>>();
  for (const [file, isRun] of executed) {
    if (!existsSync(`${file}.map`)) continue;
    for (const line of codeLines(readFileSync(file, 'utf8'), readFileSync(`${file}.map`, 'utf8'))) {
      const source = join(file, '..', line.originalSource);
      if (isRun[line.offset]) lines.getOrInsertComputed(source, () => new Set()).add(line.originalLine + 1);
    }
  }
  return lines;
}

function summarize(earlier: Record<string, number[]>): Record<string, number[]> {
  const [bundled, missed] = [bundledLines(), {} as Record<string, number[]>];
  const totals = new Map<string, { lines: number; missed: number }>();
  for (const file of globSync('src/**/*.ts', { exclude: ['**/*.{test,d}.ts', 'src/*/build'] }).sort()) {
    const text = readFileSync(file, 'utf8');
    const { code, map } = transformSync(text, { loader: 'ts', sourcemap: true });
    const offsets = lineOffsets(text);
    const lines = Map.groupBy(codeLines(code, map), ({ originalLine }) => originalLine + 1);
    const hasRun = (number: number): boolean =>
      bundled.get(file)?.has(number) === true ||
      earlier[file]?.includes(number) === false ||
      lines.get(number)!.some(({ originalColumn }) => executed.get(file)?.[offsets[number - 1]! + originalColumn]);
    missed[file] = [...lines.keys().filter((number) => !hasRun(number))];
    for (const name of ['src', file.split('/', 2).join('/')]) {
      const total = totals.getOrInsert(name, { lines: 0, missed: 0 });
      total.lines += lines.size;
      total.missed += missed[file].length;
    }
  }
  for (const [name, { lines, missed: count }] of totals)
    console.log(`${(100 - (100 * count) / lines).toFixed(1).padStart(5)}% of ${String(lines).padStart(6)} ${name}`);
  return missed;
}

const directory = mkdtempSync(join(tmpdir(), 'strata-coverage-'));
// Some services run as another user.
chmodSync(directory, 0o1777);
const probe = new URL(`probe.ts?to=${encodeURIComponent(directory)}`, import.meta.url);
// Cached code has no counters for its blocks.
const env = { ...process.env, NODE_OPTIONS: `--import=${probe.href}`, NODE_DISABLE_COMPILE_CACHE: '1' };
const timer = setInterval(() => collect(directory), 2_000);
[process.exitCode] = await once(spawn(program, args, { env, stdio: 'inherit' }), 'exit');
clearInterval(timer);
collect(directory);
rmSync(directory, { recursive: true });
const earlier = existsSync(resultPath) ? JSON.parse(readFileSync(resultPath, 'utf8')) : {};
writeFileSync(resultPath, JSON.stringify(summarize(earlier)));
