/**
 * The SQL page. It runs statements in a session on a branch. If a time is selected, it runs them read-only on the
 * branch's state at that time and on its current state, side by side.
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
import { formatMoment } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { Failure, Loading } from '../parts/notice.tsx';
import { useWriteLock } from '../parts/write-lock.tsx';
import { QueryStorage } from '../query-storage.ts';
import { EditorSession } from './editor-session.ts';
import { PastBranch } from './past-branch.ts';
import { type Run, RunOutput } from './run-output.tsx';
import { readSchema } from './schema.ts';
import { SessionState } from './session-state.tsx';

const SqlEditor = lazy(async () => (await import('./sql-editor.tsx')).SqlEditor);

/** The same text does not run again within this time, so that a double click runs it once. */
const REPEAT_MS = 600;
const HINTS = {
  locked: 'To change this protected branch, unlock the editor.',
  past: 'Nothing was changed. To change the current data, move the time slider to now.',
};

interface SqlPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
  readonly momentMs: number | undefined;
}

export function SqlPage({ project, branchId, momentMs }: SqlPageProps) {
  const target = useBranchDatabase(project, branchId, { databaseName: usePlace().database, opensSessions: true });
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
  const [repeated, setRepeated] = useState<string>();
  const [, setDrawn] = useState({});
  const redraw = () => setDrawn({});
  const session = useMemo(() => new EditorSession(redraw), []);
  const [isSaving, setIsSaving] = useState(false);
  const [openedName, setOpenedName] = useState('');
  const [wantsScatter, setWantsScatter] = useState(false);
  const past = useRef<PastBranch | undefined>(undefined);
  const removePast = () => {
    void past.current?.remove().catch(() => {}); // If deleting the temporary branch fails, it expires anyway.
    past.current = undefined;
  };
  useEffect(() => removePast, []);
  useEffect(() => () => void session.end(branch.name), [lock.isLocked]);
  const isUnfinished = running !== undefined || session.hasTransaction;
  useEffect(() => {
    const ask = (event: Event) => isUnfinished && event.preventDefault();
    addEventListener('beforeunload', ask);
    return () => removeEventListener('beforeunload', ask);
  }, [isUnfinished]);
  useEffect(() => {
    const timer = setTimeout(setRepeated, REPEAT_MS, undefined);
    return () => clearTimeout(timer);
  }, [repeated]);

  const { database, role, uri, isSharded } = target;
  const scatters = isSharded && wantsScatter;
  const { data: schema } = useQuery({
    queryKey: ['schema', uri],
    queryFn: ({ signal }) => readSchema(uri!, signal),
    enabled: uri !== undefined,
  });

  const source = selected.trim() === '' ? text : selected;
  // After a lost transaction, the user's next statement would commit at once.
  const isReady = uri !== undefined && running === undefined && session.loss?.hadTransaction !== true;
  const canRun = isReady && repeated !== source;

  const start = async (sql: string, { explains = false, atMs }: { explains?: boolean; atMs?: number | undefined }) => {
    const abort = new AbortController();
    const { signal } = abort;
    setRunning(abort);
    setRuns([]);
    const writeHint = atMs === undefined ? (lock.isLocked ? HINTS.locked : undefined) : HINTS.past;
    const request = { text: sql, isReadOnly: writeHint !== undefined, explains, scatters, signal };
    const runOn = async (title: string, on: EditorSession, connect: () => Promise<string>): Promise<Run> => {
      const startedMs = performance.now();
      const outcome = await on.run(connect, request);
      if (on !== session) on.close();
      const tookMs = performance.now() - startedMs;
      return { ...outcome, title, tookMs, explains, writeHint, isCancelled: signal.aborted };
    };
    if (atMs === undefined) setRuns([await runOn(branch.name, session, async () => uri!)]);
    else {
      if (past.current?.momentMs !== atMs) {
        removePast();
        past.current = new PastBranch(project.id, branch, atMs);
      }
      const copy = past.current;
      const then = await runOn(formatMoment(atMs), new EditorSession(), () =>
        copy.connectionString(database!.name, role),
      );
      setRuns(then.error ? [then] : [then, await runOn('Current', new EditorSession(), async () => uri!)]);
    }
    setRunning(undefined);
  };
  const run = (explains = false) => {
    if (!(explains ? isReady : canRun)) return;
    if (!explains) setRepeated(source);
    retained.remember(source.trim());
    void start(source, { explains, atMs: momentMs });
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
            onRun={() => run()}
          />
        )}
      </Suspense>
      <div class="toolbar">
        {/* A disabled button would lose the focus. */}
        <button
          type="button"
          class="primary run"
          aria-disabled={!canRun}
          onKeyDown={(event) => event.repeat && event.key === 'Enter' && event.preventDefault()}
          onClick={({ detail }) => detail <= 1 && run()}
        >
          {running === undefined ? (
            <>
              Run {selected.trim() === '' ? '' : 'selection'} <kbd>Ctrl ⏎</kbd>
            </>
          ) : (
            'Working…'
          )}
        </button>
        <button
          type="button"
          disabled={running === undefined}
          onClick={({ detail }) => detail <= 1 && running?.abort()}
        >
          Cancel
        </button>
        <button type="button" disabled={!isReady} onClick={() => run(true)}>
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
      <SessionState
        session={session}
        isBusy={running !== undefined}
        onEnd={(statement) => void start(statement, {})}
        onAcknowledge={() => {
          session.loss = undefined;
          redraw();
        }}
      />
      {running !== undefined && <Loading />}
      <div class="runs">
        {runs.map((each) => (
          <RunOutput key={each.title} run={each} />
        ))}
      </div>
      {isSaving && <SaveDialog onSave={(name) => retained.save(name, text)} onClose={() => setIsSaving(false)} />}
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
        {shownMs === undefined
          ? 'Runs on current data'
          : `Read-only: runs on current data and at ${formatMoment(shownMs)}`}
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
