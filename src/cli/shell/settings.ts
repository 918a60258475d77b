/** Shell settings: variables (`\set`, `-v`) and output options (`\pset`, `-P`). */
import { unsupportedError } from './errors.ts';
import type { ShellSession } from './session.ts';

const ON = /^(?:on|true|yes|1)$/i;
const OFF = /^(?:off|false|no|0)$/i;
/** psql variables that this shell does not implement, each with the only value that it accepts. */
const UNKNOWN_VARIABLES: Readonly<Record<string, RegExp>> = {
  AUTOCOMMIT: ON,
  ECHO: /^none$/,
  ON_ERROR_ROLLBACK: OFF,
  PROMPT1: /^$/,
  SHOW_CONTEXT: /^errors$/,
  SINGLELINE: OFF,
  SINGLESTEP: OFF,
};

const SWITCHES = {
  expanded: ['isExpanded', 'Expanded display'],
  footer: ['footer', 'Default footer'],
  tuples_only: ['tuplesOnly', 'Tuples only'],
} as const;
const TEXTS = {
  csv_fieldsep: ['csvSeparator', 'Field separator for CSV'],
  fieldsep: ['fieldSeparator', 'Field separator'],
  null: ['nullText', 'Null display'],
  recordsep: ['recordSeparator', 'Record separator'],
} as const;
const SHORT_NAMES: Readonly<Record<string, string>> = { t: 'tuples_only', x: 'expanded' };
const FORMATS = ['aligned', 'csv', 'unaligned'] as const;

export function setVariable(session: ShellSession, name: string, value: string): true {
  if (!/^[\w\u0080-\uffff]+$/.test(name)) throw new Error(`invalid variable name: "${name}"`);
  if (UNKNOWN_VARIABLES[name]?.test(value) === false) throw unsupportedError(`${name}=${value}`);
  session.variables.set(name, value);
  return true;
}

/** Parses a Boolean option. Without an argument, toggles `value`. */
export function toggled(word: string | undefined, value: boolean): boolean {
  if (word === undefined) return !value;
  if (ON.test(word) || OFF.test(word)) return ON.test(word);
  throw new Error(`unrecognized value "${word}": Boolean expected`);
}

/** Sets an output option for `\pset` or `-P`. */
export function setOption(session: ShellSession, given: string, value: string | undefined): true {
  const name = SHORT_NAMES[given] ?? given;
  const { style } = session;
  const set = (change: Partial<typeof style>, text: string): true => {
    session.style = { ...style, ...change };
    return session.isQuiet || session.print(text);
  };
  if (name in SWITCHES) {
    if (value === 'auto') throw unsupportedError(`\\pset ${name} auto`);
    const [key, title] = SWITCHES[name as keyof typeof SWITCHES];
    const isOn = toggled(value, style[key]);
    return set({ [key]: isOn }, `${title} is ${isOn ? 'on' : 'off'}.`);
  }
  if (name in TEXTS) {
    const [key, title] = TEXTS[name as keyof typeof TEXTS];
    const text = value ?? style[key];
    return set({ [key]: text }, `${title} is ${text === '\n' ? '<newline>' : `"${text}"`}.`);
  }
  if (name === 'border') {
    const border = value === undefined ? style.border : ([0, 1, 2] as const).find((each) => String(each) === value);
    if (border === undefined) throw unsupportedError(`\\pset border ${value}`);
    return set({ border }, `Border style is ${border}.`);
  }
  if (name === 'format') {
    const format = value === undefined ? style.format : FORMATS.find((each) => each.startsWith(value));
    if (format === undefined) throw unsupportedError(`\\pset format ${value}`);
    return set({ format }, `Output format is ${format}.`);
  }
  if (name === 'pager') return true; // The pager option is ignored, because this shell has no pager.
  throw unsupportedError(`\\pset ${name}`);
}
