/** Interactive confirmation prompts. */
import { CliError } from '../../base/cli-error.ts';

/** Asks the user a question. Undefined if there is no terminal. */
export type Ask = ((question: string) => Promise<string>) | undefined;

/** Prompts on standard error, because standard output is reserved for results. */
export function terminalAsk(): Ask {
  if (!process.stdin.isTTY || !process.stderr.isTTY) return undefined;
  return async (question) => {
    const { createInterface } = await import('node:readline/promises');
    const terminal = createInterface({ input: process.stdin, output: process.stderr });
    // Ctrl-C and Ctrl-D count as an empty answer.
    const closed = new Promise<string>((resolve) => terminal.once('close', () => resolve('\n')));
    const answer = await Promise.race([terminal.question(question), closed]);
    terminal.close();
    if (answer === '\n') process.stderr.write(answer);
    return answer;
  };
}

/**
 * Asks the user to confirm an action, and throws unless the answer is one of `names`, "y" or "yes". Without a terminal,
 * it throws. The error message is "nothing was" followed by `done`, as in "nothing was deleted". A command with `--yes`
 * skips this call. For an operation that has a known risk, see consent.ts.
 */
export async function confirm(question: string, names: readonly string[], ask: Ask, done = 'deleted'): Promise<void> {
  if (ask === undefined) {
    throw new CliError(`${question}\nnothing was ${done}: to confirm without a terminal, add --yes`, 2);
  }
  const answer = await ask(`${question} Type ${names.length === 0 ? '' : 'its name or '}y to confirm: `);
  if (![...names, 'y', 'yes'].includes(answer.trim())) throw new CliError(`nothing was ${done}`);
}
