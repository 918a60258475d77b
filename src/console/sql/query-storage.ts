/** Stores the SQL editor's draft, query history and saved queries in the browser. */
const HISTORY_LENGTH = 100;

function read<T>(name: string, otherwise: T): T {
  try {
    return (JSON.parse(localStorage.getItem(name) ?? 'null') as T | null) ?? otherwise;
  } catch {
    return otherwise;
  }
}

function write(name: string, value: unknown): void {
  try {
    localStorage.setItem(name, JSON.stringify(value));
  } catch {
    // Ignore the error, which means that `localStorage` is full. The previously stored value remains.
  }
}

export class QueryStorage {
  readonly #name: string;

  constructor(projectId: string) {
    this.#name = `strata-sql-${projectId}`;
  }

  get draft(): string {
    return read(`${this.#name}-draft`, 'SELECT now();');
  }

  set draft(text: string) {
    write(`${this.#name}-draft`, text);
  }

  /** The query history, most recent first. */
  get history(): readonly string[] {
    return read(`${this.#name}-history`, []);
  }

  remember(text: string): void {
    write(`${this.#name}-history`, [text, ...this.history.filter((each) => each !== text)].slice(0, HISTORY_LENGTH));
  }

  get saved(): Readonly<Record<string, string>> {
    return read(`${this.#name}-saved`, {});
  }

  save(name: string, text: string): void {
    write(`${this.#name}-saved`, { ...this.saved, [name]: text });
  }

  forget(name: string): void {
    const { [name]: _forgotten, ...others } = this.saved;
    write(`${this.#name}-saved`, others);
  }
}
