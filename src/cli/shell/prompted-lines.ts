/** Reads lines interactively from a terminal, with persistent history. */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { createInterface, type Interface } from 'node:readline';
import { stateDirectory } from '../../base/disk/state-directory.ts';
import type { Draft, SourceLines } from './source-lines.ts';

const HISTORY_SIZE = 1000;
const COPY_HELP = `Enter data to be copied followed by a newline.
End with a backslash and a period on a line by itself, or an EOF signal.
`;

export class PromptedLines implements SourceLines {
  readonly lineNumber = 0;
  readonly #input: NodeJS.ReadableStream;
  readonly #output: NodeJS.WritableStream;
  readonly #historyFile: string;
  readonly #typedAhead: string[] = [];
  #reader: Interface | undefined;
  #waiting: { readonly draft: Draft; readonly take: (line: string | undefined) => void } | undefined;

  constructor(input: NodeJS.ReadableStream, output: NodeJS.WritableStream, environment: NodeJS.ProcessEnv) {
    this.#input = input;
    this.#output = output;
    this.#historyFile = environment['PSQL_HISTORY'] || join(stateDirectory(environment), 'psql_history');
  }

  next(draft: Draft): Promise<string | undefined> {
    const typed = this.#typedAhead.shift();
    if (typed !== undefined) return Promise.resolve(typed);
    this.#reader ??= this.#open();
    return new Promise((resolve) => {
      this.#waiting = { draft, take: resolve };
      this.#prompt(draft);
    });
  }

  async *copyData(): AsyncGenerator<Buffer> {
    this.#output.write(COPY_HELP);
    const interrupted = new AbortController();
    const draft: Draft = { prompt: '>> ', clear: () => interrupted.abort(new Error('canceled by user')) };
    for (;;) {
      const line = await this.next(draft);
      interrupted.signal.throwIfAborted();
      if (line === undefined || line === '\\.') return;
      yield Buffer.from(`${line}\n`);
    }
  }

  interrupt(): boolean {
    if (this.#waiting === undefined) return false;
    this.#output.write('^C');
    this.#waiting.draft.clear();
    // Discard the text typed at the prompt, and submit an empty line.
    this.#reader?.write(null, { ctrl: true, name: 'e' });
    this.#reader?.write(null, { ctrl: true, name: 'u' });
    this.#reader?.write('\n');
    return true;
  }

  close(): void {
    this.#reader?.close();
  }

  #prompt({ prompt }: Draft): void {
    this.#reader?.setPrompt(prompt);
    this.#reader?.prompt();
  }

  #open(): Interface {
    const reader = createInterface({
      input: this.#input,
      output: this.#output,
      terminal: true,
      history: this.#readHistory(),
      historySize: HISTORY_SIZE,
      removeHistoryDuplicates: true,
    });
    const take = (line: string | undefined): void => {
      const waiting = this.#waiting;
      this.#waiting = undefined;
      if (waiting !== undefined) waiting.take(line);
      else if (line !== undefined) this.#typedAhead.push(line);
    };
    reader.on('line', take);
    reader.on('close', () => {
      this.#reader = undefined;
      // End the prompt's line, because the terminal prints no newline for Ctrl-D.
      if (this.#waiting !== undefined) this.#output.write('\n');
      take(undefined);
    });
    reader.on('history', (lines) => this.#writeHistory(lines));
    // In raw mode, Ctrl-C arrives as a key press instead of a signal.
    reader.on('SIGINT', () => process.emit('SIGINT'));
    return reader;
  }

  /** Returns the history newest first, as readline expects. The file stores it oldest first. */
  #readHistory(): string[] {
    try {
      return readFileSync(this.#historyFile, 'utf8').trimEnd().split('\n').toReversed();
    } catch {
      return []; // There is no history file yet.
    }
  }

  #writeHistory(lines: readonly string[]): void {
    try {
      mkdirSync(dirname(this.#historyFile), { recursive: true, mode: 0o700 });
      writeFileSync(this.#historyFile, `${lines.toReversed().join('\n')}\n`, { mode: 0o600 });
    } catch {
      // Saving the history is best effort.
    }
  }
}
