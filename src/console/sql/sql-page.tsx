/**
 * The SQL page. It runs queries on a branch and, if a time is selected, also on the branch's state at that time, side
 * by side.
 */
import { useQuery } from '@tanstack/preact-query';
import { lazy, Suspense } from 'preact/compat';
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import { useLocation } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { usePlace } from '../navigation.ts';
import { DatabaseChoice, type BranchDatabase, useBranchDatabase } from '../parts/branch-database.tsx';
import { useBranchStorage } from '../branches/storage.ts';
import { formatDuration, formatMoment } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { useWriteLock } from '../parts/write-lock.tsx';
import { QueryStorage } from '../query-storage.ts';
import { PastBranch } from './past-branch.ts';
import { Plan, type PlanNode } from './plan.tsx';
import { READ_ONLY_TRANSACTION, runReadOnly } from './read-only.ts';
import { ResultTable } from './result-table.tsx';
import { runSql, SqlFailure, type SqlResult } from './run-sql.ts';
import { readSchema } from './schema.ts';
import { statementsOf } from './statements.ts';

const SqlEditor = lazy(async () => (await import('./sql-editor.tsx')).SqlEditor);

/** The errors of a write, and of a command such as VACUUM that cannot run in a transaction block. */
const LOCK_ERRORS = new Set([READ_ONLY_TRANSACTION, '25001']);

interface SqlPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
  readonly momentMs: number | undefined;
}

interface Run {
  readonly title: string;
  readonly results?: readonly SqlResult[];
  readonly error?: unknown;
  readonly tookMs: number;
}

export function SqlPage({ project, branchId, momentMs }: SqlPageProps) {
  const target = useBranchDatabase(project, branchId, { databaseName: usePlace().database });
  if (target.branch === undefined) return target.error === null ? <Loading /> : <Failure error={target.error} />;
  const key = `${target.branch.id}/${target.database?.name ?? ''}`;
  return <BranchSql key={key} {...{ project, target, momentMs }} branch={target.branch} />;
}

interface BranchSqlProps extends Omit<SqlPageProps, 'branchId'> {
  readonly target: BranchDatabase;
  readonly branch: Branch;
}

function BranchSql({ project, target, branch, momentMs }: BranchSqlProps) {
  const [, navigate] = useLocation();
  const retained = useMemo(() => new QueryStorage(branch, target.database?.name ?? ''), [branch]);
  const lock = useWriteLock(branch);
  const [opened, open] = useState({ text: retained.draft });
  const [{ text, selected }, setWritten] = useState({ text: opened.text, selected: '' });
  const [runs, setRuns] = useState<readonly Run[]>([]);
  const [running, setRunning] = useState<AbortController>();
  const [isSaving, setIsSaving] = useState(false);
  const [openedName, setOpenedName] = useState('');
  const [wantsScatter, setWantsScatter] = useState(false);
  const past = useRef<PastBranch>();
  const removePast = () => {
    void past.current?.remove().catch(() => {}); // If deleting the temporary branch fails, it expires anyway.
    past.current = undefined;
  };
  useEffect(() => removePast, []);

  const { database, role, uri, isSharded } = target;
  const scatters = isSharded && wantsScatter;
  const { data: schema } = useQuery({
    queryKey: ['schema', uri],
    queryFn: ({ signal }) => readSchema(uri!, signal),
    enabled: uri !== undefined,
  });

  const run = async (explain = false) => {
    if (uri === undefined || database === undefined || running !== undefined) return;
    const abort = new AbortController();
    const source = selected.trim() === '' ? text : selected;
    setRunning(abort);
    retained.remember(source.trim());
    const runOn = async (title: string, connect: () => Promise<string>, isReadOnly: boolean): Promise<Run> => {
      const startedMs = performance.now();
      try {
        const statements = statementsOf(source).map((query) => ({
          query: explain ? `EXPLAIN (FORMAT JSON) ${query}` : query,
        }));
        if (statements.length === 0) throw new Error('There is no statement to run.');
        const send = isReadOnly ? runReadOnly : runSql;
        const results = await send(await connect(), statements, { signal: abort.signal, scatters });
        return { title, results, tookMs: performance.now() - startedMs };
      } catch (thrown) {
        const error = abort.signal.aborted ? new Error('Query cancelled.') : thrown;
        return { title, error, tookMs: performance.now() - startedMs };
      }
    };
    const work = [runOn(momentMs === undefined ? branch.name : 'Current', async () => uri, lock.isLocked)];
    if (momentMs !== undefined) {
      if (past.current?.momentMs !== momentMs) {
        removePast();
        past.current = new PastBranch(project.id, branch, momentMs);
      }
      const then = past.current;
      work.unshift(runOn(formatMoment(momentMs), () => then.connectionString(database.name, role), true));
    }
    setRuns(await Promise.all(work));
    setRunning(undefined);
  };

  const saved = Object.keys(retained.saved);
  const { history } = retained;
  const goTo = (id: string, ms: number | undefined) =>
    navigate(`/${project.id}/sql/${id}${ms === undefined ? '' : `/${ms}`}`, { replace: true });
  return (
    <div class="sql">
      <h1 class="unseen">
        SQL on {branch.name} of {project.name}
      </h1>
      <div class="toolbar">
        <DatabaseChoice target={target} />
        {isSharded && (
          <label class="check">
            <input type="checkbox" checked={scatters} onChange={() => setWantsScatter(!scatters)} /> Allow reads over
            all shards
          </label>
        )}
        <TimeSlider project={project} branch={branch} momentMs={momentMs} onChange={(ms) => goTo(branch.id, ms)} />
      </div>
      {lock.view}
      <Suspense fallback={<div class="editor" />}>
        {database === undefined ? (
          <div class="editor" />
        ) : (
          <SqlEditor
            opened={opened}
            schema={schema ?? {}}
            onChange={(next, part) => {
              retained.draft = next;
              setWritten({ text: next, selected: part });
            }}
            onRun={() => void run()}
          />
        )}
      </Suspense>
      <div class="toolbar">
        {running === undefined ? (
          <button type="button" class="primary" disabled={uri === undefined} onClick={() => void run()}>
            Run {selected.trim() === '' ? '' : 'selection'} <kbd>Ctrl ⏎</kbd>
          </button>
        ) : (
          <button type="button" class="danger" onClick={() => running.abort()}>
            Cancel
          </button>
        )}
        <button type="button" disabled={uri === undefined || running !== undefined} onClick={() => void run(true)}>
          Explain
        </button>
        <button type="button" onClick={() => setIsSaving(true)}>
          Save…
        </button>
        {saved.length > 0 && (
          <Choice
            label="Saved"
            value={openedName}
            options={[['', 'Select a query…'], ...saved.map((name) => [name, name] as const)]}
            onChange={(name) => {
              setOpenedName(name);
              open({ text: retained.saved[name] ?? text });
            }}
          />
        )}
        {saved.includes(openedName) && (
          <button
            type="button"
            onClick={() => {
              retained.forget(openedName);
              setOpenedName('');
            }}
          >
            Delete<span class="unseen"> saved query {openedName}</span>
          </button>
        )}
        <Choice
          label="History"
          value=""
          options={[['', 'Select a query…'], ...history.map(({ label }, index) => [String(index), label] as const)]}
          onChange={(index) => open({ text: history[Number(index)]?.text ?? text })}
        />
      </div>
      {database !== undefined && (
        <Command
          words={[
            ...['psql', branch.name, '--database', database.name],
            ...(momentMs === undefined ? [] : ['--at', new Date(momentMs).toISOString()]),
          ]}
        />
      )}
      {target.error !== null && <Failure error={target.error} />}
      {running !== undefined && <Loading />}
      <div class="runs">
        {runs.map((each) => (
          <section key={each.title} aria-label={each.title}>
            <h3>
              {each.title} <span class="quiet">{formatDuration(each.tookMs)}</span>
            </h3>
            {each.error !== undefined && <SqlError error={each.error} isLocked={lock.isLocked} />}
            {each.results?.map((result, index) => (
              <Result key={index} result={result} title={each.title} />
            ))}
          </section>
        ))}
      </div>
      {isSaving && <SaveDialog onSave={(name) => retained.save(name, text)} onClose={() => setIsSaving(false)} />}
    </div>
  );
}

function Result({ result, title }: { readonly result: SqlResult; readonly title: string }) {
  if (!result.statement.startsWith('EXPLAIN (FORMAT JSON) ')) return <ResultTable result={result} title={title} />;
  const [plan] = JSON.parse(result.rows[0]![0]!) as [{ readonly Plan: PlanNode }];
  return <Plan node={plan.Plan} />;
}

function SqlError({ error, isLocked }: { readonly error: unknown; readonly isLocked: boolean }) {
  if (!(error instanceof SqlFailure)) return <Failure error={error} />;
  return (
    <div class="failure" role="alert">
      <p>
        {error.message} {error.code !== undefined && <code>{error.code}</code>}
      </p>
      {error.detail !== undefined && <p>{error.detail}</p>}
      {error.hint !== undefined && <p>{error.hint}</p>}
      {isLocked && LOCK_ERRORS.has(error.code ?? '') && <p>To change this protected branch, unlock the editor.</p>}
    </div>
  );
}

function SaveDialog({ onSave, onClose }: { readonly onSave: (name: string) => void; readonly onClose: () => void }) {
  const [name, setName] = useState('');
  return (
    <Dialog title="Save query" verb="Save" onConfirm={async () => onSave(name)} onClose={onClose}>
      <TextField
        label="Name"
        value={name}
        onChange={setName}
        isRequired
        hint="Saved queries are stored only in this browser."
      />
    </Dialog>
  );
}

interface TimeSliderProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly momentMs: number | undefined;
  readonly onChange: (momentMs: number | undefined) => void;
}

const STEPS = 1000;

/** A slider that selects a time between the start of the retained history and now. */
function TimeSlider({ project, branch, momentMs, onChange }: TimeSliderProps) {
  const { data: openedMs } = useQuery({
    queryKey: ['now', branch.id],
    queryFn: async () => Date.now(),
    staleTime: 60_000,
  });
  const nowMs = openedMs ?? Date.now();
  const oldest = useBranchStorage(project.id, branch.id)?.oldest_timestamp;
  const windowMs = project.history_retention_seconds * 1000;
  const fromMs = Math.max(nowMs - windowMs, Date.parse(oldest ?? project.created_at));
  const position = momentMs === undefined ? STEPS : ((momentMs - fromMs) / (nowMs - fromMs)) * STEPS;
  const [dragged, setDragged] = useState<number>();
  const shownMs = dragged === undefined ? momentMs : momentAt(dragged);
  function momentAt(step: number): number | undefined {
    return step >= STEPS ? undefined : Math.round(fromMs + ((nowMs - fromMs) * step) / STEPS);
  }
  return (
    <label class="time">
      <span>
        {shownMs === undefined ? 'Runs on current data' : `Runs on current data and at ${formatMoment(shownMs)}`}
      </span>
      <input
        type="range"
        min="0"
        max={STEPS}
        value={dragged ?? position}
        aria-valuetext={shownMs === undefined ? 'now' : formatMoment(shownMs)}
        onInput={(event) => setDragged(Number(event.currentTarget.value))}
        onChange={(event) => {
          setDragged(undefined);
          onChange(momentAt(Number(event.currentTarget.value)));
        }}
      />
    </label>
  );
}
