/**
 * Reads the rules that resolve merge conflicts, from the `--rule` option and from the rules file. The file has one rule
 * per line, in the syntax of `--rule`. A `#` outside double quotes starts a comment.
 */
import { relative, resolve } from 'node:path';
import { COLUMN_RULES, MERGE_RULES, type MergeRule } from '../../api/row-comparison.ts';
import { CliError } from '../../base/cli-error.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import { findUpwards } from '../client/find-upwards.ts';
import { readTextFile } from '../client/text-file.ts';

export const RULES_FILE = '.strata-merge-rules';

export interface RulesFile {
  /** Path of the file, for error messages. */
  readonly path: string;
  readonly rules: Readonly<Record<string, MergeRule>>;
}

const USAGE = `use TABLE=once, or TABLE.COLUMN=RULE where RULE is one of ${[...COLUMN_RULES, 'renumber'].join(', ')}`;

const NAME_PART = String.raw`(?:"(?:[^"]|"")+"|[^\s"'“”‘’#=.,;]+)`;
const LINE = new RegExp(String.raw`^(${NAME_PART}(?:\.${NAME_PART}){0,2})\s*=\s*(\w+)\s*(?:#.*)?$`);

export function parseRule(text: string): [string, MergeRule] {
  const [, name, rule] = /^(.+)=(.+)$/.exec(text) ?? [];
  const parsed = ruleOf(name, rule);
  if (parsed !== undefined) return parsed;
  throw new CliError(`invalid --rule ${JSON.stringify(text)}: ${USAGE}`, 2);
}

/** Reads the named rules file, or else the nearest one in `directory` or its ancestors. */
export function readRulesFile(directory: string, named: string | undefined): RulesFile | undefined {
  const found = named === undefined ? findUpwards(directory, RULES_FILE) : resolve(directory, named);
  if (found === undefined) return undefined;
  const path = named ?? relative(directory, found);
  const text = readTextFile(found, `the rules file ${path}`, 'specify another with --rules-file');
  return { path, rules: parseRules(path, text) };
}

function parseRules(path: string, text: string): Record<string, MergeRule> {
  const rules = new Map<string, { readonly entry: [string, MergeRule]; readonly lineNumber: number }>();
  for (const [index, untrimmed] of text.split(/\r\n?|\n/).entries()) {
    const [line, lineNumber] = [untrimmed.trim(), index + 1];
    if (line === '' || line.startsWith('#')) continue;
    const invalid = (message: string) => new CliError(`${path}:${lineNumber}: ${message}`, 2);
    const [, name, rule] = LINE.exec(line) ?? [];
    if ((name ?? line).includes('\uFFFD')) throw invalid('the line is not valid UTF-8: save the file as UTF-8');
    const entry = ruleOf(name, rule?.toLowerCase());
    if (entry === undefined) {
      const hint = `${USAGE}; write one rule per line, and put names with spaces in double quotes`;
      throw invalid(`invalid rule ${JSON.stringify(line.slice(0, 200))}: ${hint}`);
    }
    const earlier = rules.get(unquoted(entry[0]));
    if (earlier !== undefined && earlier.entry[1] !== entry[1]) {
      throw invalid(
        `${name} already has the rule ${earlier.entry[1]} on line ${earlier.lineNumber}: remove one of them`,
      );
    }
    rules.set(unquoted(entry[0]), { entry, lineNumber });
  }
  return Object.fromEntries(Array.from(rules.values(), ({ entry }) => entry));
}

function ruleOf(name: string | undefined, text: string | undefined): [string, MergeRule] | undefined {
  const rule = MERGE_RULES.find((each) => each === text);
  return name !== undefined && rule !== undefined && (rule === 'once' || /.\../.test(name)) ? [name, rule] : undefined;
}
