/** Splits SQL text into statements, as psql does. */
import { QueryBuffer } from '../../postgres/query-buffer.ts';

/** Splits `text` into statements. Throws for psql's backslash commands, which the server cannot run. */
export function statementsOf(text: string): string[] {
  const buffer = new QueryBuffer();
  const statements: string[] = [];
  const take = () => {
    const statement = buffer.take().trim();
    if (statement !== '' && statement !== ';') statements.push(statement);
  };
  for (const line of text.split('\n')) {
    let rest = line;
    for (let isStart = true; ; isStart = false) {
      const scanned = buffer.scan(rest, isStart);
      if (scanned.stop === 'command')
        throw new Error(`${scanned.rest.split(/\s/)[0]} is a command of psql: it is not SQL`);
      if (scanned.stop === 'line') break;
      take();
      ({ rest } = scanned);
    }
  }
  take();
  return statements;
}
