/** Shows what a column's rule makes of some rows of the source. The original values appear only on request. */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import { api } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { type ReviewedColumn, RULES_FILE, type RulesReview } from './rules-review.ts';

const ROW_COUNT = 5;
const PAUSE_MS = 300;

/** Each preview starts a compute. Only one runs at a time, and none starts for a column that the user has left. */
let running: Promise<unknown> = Promise.resolve();

interface RulePreviewProps {
  readonly source: Branch;
  readonly review: RulesReview;
  readonly column: ReviewedColumn;
}

export function RulePreview({ source, review, column }: RulePreviewProps) {
  const [originals, setOriginals] = useState(false);
  const { path, table } = column;
  const { database } = table;
  const { data, error } = useQuery({
    queryKey: ['mask preview', source.id, database, path, review.ruleOf(column), originals],
    queryFn: async ({ signal }) => {
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
      await running;
      signal.throwIfAborted();
      const body = { rules: review.document, database, name: path, rows: ROW_COUNT, originals };
      const route = 'POST /projects/:project/branches/:branch/masks/preview';
      const answer = api.request(route, { ...branchParams(source), body });
      running = answer.catch(() => {});
      return answer;
    },
    gcTime: 0,
  });
  const shown = data?.columns[0];
  const cell = (value: string | null | undefined) => <td>{value ?? <span class="quiet">NULL</span>}</td>;
  const words = ['masks', 'preview', RULES_FILE, path, '--branch', source.name, '--database', database];
  return (
    <section aria-label="Preview">
      <div class="toolbar">
        <h3 class="fill">Preview</h3>
        <label class="check">
          <input type="checkbox" checked={originals} onChange={() => setOriginals(!originals)} /> Show original values
        </label>
      </div>
      {error !== null && <Failure error={error} />}
      {data === undefined && error === null && <Loading />}
      {data?.problems.map(({ message }) => (
        <Failure key={message} error={message} />
      ))}
      {shown?.values.length === 0 && <p class="quiet">The table has no rows.</p>}
      {shown !== undefined && shown.values.length > 0 && (
        <table>
          <thead>
            <tr>
              {shown.originals !== undefined && <th scope="col">In {source.name}</th>}
              <th scope="col">In the masked branch</th>
            </tr>
          </thead>
          <tbody>
            {shown.values.map((value, index) => (
              <tr key={index}>
                {shown.originals !== undefined && cell(shown.originals[index])}
                {cell(value)}
              </tr>
            ))}
          </tbody>
        </table>
      )}
      <Command words={[...words, ...(originals ? ['--originals'] : [])]} />
    </section>
  );
}
