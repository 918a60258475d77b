/** Ends following by a cutover or by `follow stop`, or starts it again with a new copy. */
import { useEffect, useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import type { Follow, Leftover, Login } from '../../api/v2/follow/follows.ts';
import { parseRolePasswords } from '../../api/v2/follow/role-passwords.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { hidePassword } from '../connect/connection-forms.ts';
import { CopyButton } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { useOperations } from '../parts/jobs.tsx';
import { Failure } from '../parts/notice.tsx';
import { useFollow } from './follow-status.tsx';

interface Outcome {
  readonly left_in_source: readonly Leftover[];
  readonly logins?: readonly Login[];
  readonly warnings?: readonly string[];
}

interface EndingProps {
  readonly follow: Follow;
  readonly onEnded: (outcome: Outcome) => void;
  readonly onClose: () => void;
}

const DIALOGS = { cutover: CutoverDialog, stop: StopDialog, copy: CopyDialog };

/**
 * The buttons and dialogs that end following. The view stays after following has ended, to show what Strata could not
 * drop in the source, and the roles' connection strings.
 */
export function useFollowEnding(branch: Branch) {
  const [kind, setKind] = useState<keyof typeof DIALOGS>();
  const [{ left_in_source: left, logins, warnings }, setOutcome] = useState<Outcome>({ left_in_source: [] });
  const isOffered = useAccess().can('platform.manage') && branch.follow_method !== undefined;
  const follow = useFollow(branch.project_id, isOffered);
  const Ending = kind && DIALOGS[kind];
  const buttons = isOffered && follow !== undefined && (
    <>
      {follow.state === 'stopped' && (
        <button type="button" onClick={() => setKind('copy')}>
          Copy again…
        </button>
      )}
      {follow.state === 'following' && (
        <button type="button" onClick={() => setKind('cutover')}>
          Cut over…
        </button>
      )}
      {follow.copied_at !== undefined && (
        <button type="button" onClick={() => setKind('stop')}>
          Stop following…
        </button>
      )}
    </>
  );
  const view = (
    <>
      {left.map(({ source, reason, sql }) => (
        <Failure
          key={source}
          error={`Could not clean up in ${source}: ${reason}. Its slot can fill the disk. Run there: ${sql.join(' ')}`}
        />
      ))}
      {logins !== undefined && (
        <section aria-label="Connection strings of the roles">
          {warnings?.map((warning) => (
            <p key={warning}>
              <b>Warning:</b> {warning}
            </p>
          ))}
          {logins.map(({ role, connection_uri: uri }) => (
            <div class="command" key={role}>
              <code tabIndex={0}>{hidePassword(uri, uri)}</code>
              <CopyButton text={uri} label={`Copy for ${role}`} />
            </div>
          ))}
        </section>
      )}
      {Ending !== undefined && follow !== undefined && (
        <Ending follow={follow} onEnded={setOutcome} onClose={() => setKind(undefined)} />
      )}
    </>
  );
  return { buttons, view };
}

function CutoverDialog({ follow, onEnded, onClose }: EndingProps) {
  const { project_id: project, project_name: name, source } = follow;
  const [checksums, setChecksums] = useState(true);
  const [passwords, setPasswords] = useState('');
  // Closing the dialog cancels the cutover.
  const [closing] = useState(() => new AbortController());
  useEffect(() => () => closing.abort(), [closing]);
  const job = useOperations().data?.operations.find((each) => each.kind === 'cutover' && each.project_id === project);
  const cutOver = async () => {
    const body = { checksums, passwords: parseRolePasswords(passwords) };
    onEnded(await api.request('POST /projects/:project/follow/cutover', { project, body, signal: closing.signal }));
  };
  const command = [
    ...['follow', 'cutover', name, ...(checksums ? [] : ['--no-checksums'])],
    ...(passwords.trim() === '' ? [] : ['--passwords', 'FILE']),
  ];
  return (
    <Dialog title={`Cut over to ${name}`} verb="Cut over" isCancellable onConfirm={cutOver} {...{ command, onClose }}>
      <p>
        Stop the application when this dialog asks you to. The branch becomes writable once no session can write to{' '}
        {source}. Later writes there will not arrive, and Strata reports them for an hour.
      </p>
      <label class="check">
        <input type="checkbox" checked={checksums} onChange={() => setChecksums(!checksums)} /> Compare the{' '}
        {follow.method === 'physical' && 'row counts and '}checksums of all tables
      </label>
      <label class="field">
        Present passwords (optional)
        <textarea
          rows={2}
          value={passwords}
          autocomplete="off"
          spellcheck={false}
          onInput={(event) => setPasswords(event.currentTarget.value)}
        />
        <small>One role=password on each line. A role without a password gets a random one.</small>
      </label>
      <p role="status">
        <b>{job?.progress}</b>
      </p>
    </Dialog>
  );
}

function StopDialog({ follow, onEnded, onClose }: EndingProps) {
  const { project_id: project, project_name: name, source } = follow;
  const stop = async () => onEnded(await api.request('DELETE /projects/:project/follow', { project }));
  return (
    <Dialog
      title={`Stop following ${source}`}
      verb="Stop following"
      isDangerous
      command={['follow', 'stop', name]}
      onConfirm={stop}
      onClose={onClose}
    >
      <p>
        The branch keeps what it has received, and becomes writable. This cannot be undone. Nothing is verified: to move
        a database, cut over instead.
      </p>
    </Dialog>
  );
}

function CopyDialog({ follow, onEnded, onClose }: EndingProps) {
  const { project_id: project, project_name: name, source } = follow;
  const copy = async () => onEnded(await api.request('POST /projects/:project/follow/copy', { project, body: {} }));
  return (
    <Dialog
      title={`Copy ${source} again`}
      verb="Copy"
      command={['follow', 'copy', name]}
      onConfirm={copy}
      onClose={onClose}
    >
      <p>Strata reads the whole source again. Child branches stay, and the previous copy becomes a backup branch.</p>
    </Dialog>
  );
}
