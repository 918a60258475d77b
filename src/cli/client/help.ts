/** The text that `--help` prints after the options of a command. */

export interface CommandHelp {
  /** Paragraphs wrapped at 80 columns. In the CLI reference, an indented paragraph becomes a code block. */
  readonly notes?: string;
  /** Complete shell command lines, shown as examples in a command's help. */
  readonly examples: readonly string[];
}

/** Help examples given as a string are a single command line, without the leading `strata`. */
export function helpText(help: string | CommandHelp): string {
  const { notes, examples }: CommandHelp = typeof help === 'string' ? { examples: [`strata ${help}`] } : help;
  const title = examples.length === 1 ? 'Example:' : 'Examples:';
  return [...(notes === undefined ? [] : [notes]), '', title, ...examples.map((line) => `  $ ${line}`)].join('\n');
}
