/**
 * Imports a server's database or a dump into a new project or a branch: the import dialog, and the progress of running
 * imports.
 */
import type { ComponentChildren, HTMLAttributes } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import { accept, type Acceptance, describeRisks, type Risk } from '../../api/access/risks.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { formatBytes } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { api, ApiError, useApi } from '../api.ts';
import { useBranchDatabase } from '../parts/branch-database.tsx';
import { askConsent } from '../parts/consent.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { Failure } from '../parts/notice.tsx';

/** Size of each uploaded part, small enough to send in a few seconds over a slow connection. */
const PART_BYTES = 8 * 1024 * 1024;
const CONFLICT = 409;
/** For each import that this page has begun, the function that begins it again. The server keeps no source. */
const repetitions = new Map<string, (acceptance: Acceptance) => Promise<void>>();

async function sendDump(id: string, file: File): Promise<void> {
  try {
    for (let offset = 0; offset < file.size; offset += PART_BYTES) {
      await api.request('PUT /database_imports/:import/dump', {
        import: id,
        query: { offset, size: file.size },
        body: file.slice(offset, offset + PART_BYTES),
      });
    }
  } catch (error) {
    // Ignore HTTP 409, which means that the import was cancelled or has already ended.
    if (error instanceof ApiError && error.status === CONFLICT) return;
    await api.request('DELETE /database_imports/:import', { import: id }).catch(() => {});
    throw new Error(`Could not upload ${file.name}: ${String(error)}`, { cause: error });
  }
}

/** The branch to import into. Without a target, the import creates a new project. */
export interface ImportTarget {
  readonly project: Project;
  readonly branch: Branch;
}

export interface Importing {
  /** Event handlers for the element on which dump files can be dropped. */
  readonly dropTarget: Pick<HTMLAttributes<HTMLDivElement>, 'onDragOver' | 'onDrop'>;
  /** Opens the import dialog. Undefined if the caller may not import. */
  readonly ask: (() => void) | undefined;
  readonly view: ComponentChildren;
}

/** Adds database imports to a page: a drop target, the import dialog and the list of imports. */
export function useImporting(target?: ImportTarget): Importing {
  const [asked, setAsked] = useState<{ readonly file?: File }>();
  const [error, setError] = useState<unknown>();
  const isOffered = useAccess().can('platform.manage') && (target === undefined || allows(target.branch, 'import'));
  if (!isOffered) return { dropTarget: {}, ask: undefined, view: null };
  return {
    dropTarget: {
      onDragOver: (event) => event.preventDefault(),
      onDrop: (event) => {
        event.preventDefault();
        const file = event.dataTransfer?.files[0];
        if (file !== undefined) setAsked({ file });
      },
    },
    ask: () => setAsked({}),
    view: (
      <>
        {error !== undefined && <Failure error={error} />}
        <DatabaseImports branchId={target?.branch.id} />
        {asked !== undefined && (
          <ImportDialog
            target={target}
            dropped={asked.file}
            onSending={(sent) => void sent.catch(setError)}
            onClose={() => setAsked(undefined)}
          />
        )}
      </>
    ),
  };
}

interface ImportDialogProps {
  readonly target: ImportTarget | undefined;
  /** A dump file that was dropped on the page. */
  readonly dropped: File | undefined;
  /**
   * Called with the promise of the dump's upload, so that the page can track the upload after the dialog has closed.
   */
  readonly onSending: (sent: Promise<void>) => void;
  readonly onClose: () => void;
}

function ImportDialog({ target, dropped, onSending, onClose }: ImportDialogProps) {
  const [file, setFile] = useState(dropped);
  const [connectionString, setConnectionString] = useState('');
  const [wantedName, setName] = useState<string>();
  const [database, setDatabase] = useState<string>();
  const [isIntoNonempty, setIsIntoNonempty] = useState(false);
  const name = wantedName ?? file?.name.replace(/\..*$/, '') ?? '';
  const begin = async (acceptance: Acceptance) => {
    if (file === undefined && connectionString === '')
      throw new Error('Enter a connection string or select a dump file.');
    if (file?.size === 0) throw new Error(`${file.name} is empty. Select a file created by pg_dump.`);
    const { import: begun } = await api.request('POST /database_imports', {
      body: {
        ...acceptance,
        import: {
          ...(file === undefined ? { connection_string: connectionString } : {}),
          ...(target === undefined
            ? { name }
            : {
                name: file?.name ?? databaseIn(connectionString),
                project_id: target.project.id,
                branch_id: target.branch.id,
                database_name: database,
                into_nonempty: isIntoNonempty,
              }),
        },
      },
    });
    repetitions.set(begun.id, begin);
    if (file !== undefined) onSending(sendDump(begun.id, file));
  };
  const where =
    target === undefined
      ? ['--name', name || 'NAME']
      : [
          ...['--project', target.project.name, '--branch', target.branch.name],
          ...(database === undefined ? [] : ['--database', database]),
          ...(isIntoNonempty ? ['--into-nonempty'] : []),
        ];
  return (
    <Dialog
      title={target === undefined ? 'Import a database' : `Import into ${target.branch.name}`}
      verb="Import"
      command={['import', '--from', file?.name ?? '-', ...where]}
      onConfirm={() => begin({})}
      onClose={onClose}
    >
      <p>
        {target === undefined
          ? 'Import the data into a new project.'
          : `Import the data into a database on ${target.branch.name}.`}{' '}
        The source server is not modified.
      </p>
      {file === undefined && (
        <TextField
          label="Connection string"
          value={connectionString}
          onChange={setConnectionString}
          placeholder="postgresql://me:password@db.example.com/shop"
          hint="Include the password. Strata does not store it. The server must be reachable from the Strata host."
        />
      )}
      {dropped === undefined ? (
        <label class="field">
          {file === undefined ? 'Or upload a dump file' : 'Dump file'}
          <input
            type="file"
            onChange={(event) => setFile(event.currentTarget.files?.[0])}
            aria-describedby="dump-hint"
          />
          <small id="dump-hint">Output of pg_dump in plain, custom or tar format, optionally compressed.</small>
        </label>
      ) : (
        <p>
          Dump file: <b>{dropped.name}</b>, {formatBytes(dropped.size)}
        </p>
      )}
      {target === undefined ? (
        <TextField label="Project name" value={name} onChange={setName} isRequired />
      ) : (
        <>
          <DatabaseChoice target={target} value={database} onChange={setDatabase} />
          <label class="check">
            <input type="checkbox" checked={isIntoNonempty} onChange={() => setIsIntoNonempty(!isIntoNonempty)} />{' '}
            Import even if the database is not empty
          </label>
        </>
      )}
    </Dialog>
  );
}

/** Derives a display name for the import. Returns undefined if the connection string is not a URL. */
function databaseIn(connectionString: string): string | undefined {
  if (!URL.canParse(connectionString)) return undefined;
  const { hostname, pathname } = new URL(connectionString);
  return `${pathname.slice(1)} on ${hostname}`;
}

interface DatabaseChoiceProps {
  readonly target: ImportTarget;
  readonly value: string | undefined;
  readonly onChange: (name: string) => void;
}

function DatabaseChoice({ target: { project, branch }, value, onChange }: DatabaseChoiceProps) {
  const { databases, database } = useBranchDatabase(project, branch.id);
  useEffect(() => {
    if (value === undefined && database !== undefined) onChange(database.name);
  }, [database]);
  const options = databases.map(({ name }) => [name, name] as const);
  return <Choice label="Database" value={value ?? ''} options={options} onChange={onChange} />;
}

/** Lists all imports, or only those into `branchId`. */
function DatabaseImports({ branchId }: { readonly branchId: string | undefined }) {
  const { data } = useApi('GET /database_imports', {});
  const imports = data?.imports.filter((each) => branchId === undefined || each.branch_id === branchId) ?? [];
  const [error, setError] = useState<unknown>();
  const end = (id: string) => api.request('DELETE /database_imports/:import', { import: id }).catch(setError);
  const repeat = async (id: string, risks: readonly Risk[]) => {
    await askConsent(risks);
    await repetitions.get(id)!(accept({}, risks));
    await end(id);
  };
  if (imports.length === 0) return null;
  return (
    <section aria-label="Imports">
      {error !== undefined && <Failure error={error} />}
      <ul class="cards">
        {imports.map((each) => {
          const isOver = each.state === 'finished' || each.state === 'failed';
          return (
            <li key={each.id}>
              <div>
                {each.project_id === undefined ? (
                  each.name
                ) : (
                  <Link
                    href={`/${each.project_id}/branches${each.branch_id === undefined ? '' : `/${each.branch_id}`}`}
                  >
                    {each.name}
                  </Link>
                )}{' '}
                <span class="quiet" role="status">
                  {each.state === 'finished' ? 'imported' : (each.progress ?? (isOver ? '' : 'starting…'))}
                </span>
                {each.error !== undefined && <Failure error={each.risks ? describeRisks(each.risks) : each.error} />}
                {each.risks !== undefined && repetitions.has(each.id) && (
                  <button type="button" class="small" onClick={() => void repeat(each.id, each.risks!).catch(setError)}>
                    Accept and repeat…
                  </button>
                )}
                {each.notes !== undefined && each.notes.length > 0 && (
                  <details>
                    <summary>Differences from the source ({each.notes.length})</summary>
                    {each.notes.map((note) => (
                      <p key={note}>{note}</p>
                    ))}
                  </details>
                )}
              </div>
              <button type="button" class="small" onClick={() => void end(each.id)}>
                {isOver ? 'Dismiss' : 'Cancel'}
                <span class="unseen"> the import of {each.name}</span>
              </button>
            </li>
          );
        })}
      </ul>
    </section>
  );
}
