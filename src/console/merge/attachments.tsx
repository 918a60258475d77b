/** Shows and edits what a merge request carries: its script, with the state of each statement, and masking rules. */
import { useState } from 'preact/hooks';
import { stringify } from 'yaml';
import type { Branch } from '../../api/v2/branches.ts';
import { exportedScript } from '../../api/v2/client-helpers.ts';
import type { MergeRequest } from '../../api/v2/merges.ts';
import type { RequestScript } from '../../api/v2/rehearsal/scripts.ts';
import { formatCount } from '../../base/format.ts';
import { api } from '../api.ts';
import { CopyButton } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { Failure } from '../parts/notice.tsx';
import { useAttachmentFields } from './attachment-fields.tsx';

interface RequestProps {
  readonly request: MergeRequest;
}

/** Returns a text that changes whenever the script or the rules do. */
export function attachmentsKey({ script, masking_rules: rules }: MergeRequest): string {
  return JSON.stringify([script?.sha256, script?.db_name, script?.role_name, rules]);
}

export function Attachments({ request }: RequestProps) {
  const { script, masking_rules: rules, branch_name: target } = request;
  return (
    <>
      {request.status === 'approved' && (
        <p class="callout">Nothing has run, because {target} follows another server. Apply this script there.</p>
      )}
      {script !== undefined && (
        <section aria-labelledby="script">
          <div class="toolbar">
            <h2 id="script">Migration script</h2>
            <span class="quiet">
              {formatCount(script.statement_count, 'statement')} in database {script.db_name}, as {script.role_name}
            </span>
            {script.sql !== undefined && <CopyButton text={exportedScript(request)} label="Copy script" />}
          </div>
          {script.sql !== undefined && <pre class="whole">{script.sql}</pre>}
        </section>
      )}
      {script !== undefined && <ScriptRun {...{ request, script }} />}
      {rules !== undefined && (
        <section aria-labelledby="rules">
          <h2 id="rules">Proposed masking rules</h2>
          <p class="quiet">
            Developers can read the real values of a column whose rule is <code>keep</code>.
          </p>
          <pre class="whole">{stringify(rules)}</pre>
        </section>
      )}
    </>
  );
}

function ScriptRun({ request, script }: RequestProps & { readonly script: RequestScript }) {
  const { run, statements = [] } = script;
  if (run === undefined) return null;
  const stateOf = ({ number, status }: (typeof statements)[number]) => {
    if (status === 'applied') return <td class="added">Applied</td>;
    if (request.status === 'merging') return <td>{status === 'pending' ? 'Pending' : 'Running'}</td>;
    if (status === 'interrupted') return <td class="bad">Interrupted; may be partly applied</td>;
    return number === run.failed_statement ? <td class="bad">Failed</td> : <td class="quiet">Not applied</td>;
  };
  return (
    <section aria-labelledby="run">
      <h2 id="run">Run on {request.branch_name}</h2>
      <p>
        {run.applied_count} of {formatCount(script.statement_count, 'statement')} applied. The state before the script
        is at LSN <code>{run.before_lsn}</code>.
      </p>
      {run.error !== undefined && <Failure error={run.error} />}
      {statements.length > 0 && (
        <table class="statements">
          <thead>
            <tr>
              <th class="number">#</th>
              <th>Statement</th>
              <th>State</th>
            </tr>
          </thead>
          <tbody>
            {statements.map((each) => (
              <tr key={each.number}>
                <td class="number">{each.number}</td>
                <td>
                  <code>{each.sql}</code>
                </td>
                {stateOf(each)}
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </section>
  );
}

interface EditAttachmentsProps extends RequestProps {
  readonly source: Branch;
  readonly target: Branch | undefined;
  readonly onClose: () => void;
}

export function EditAttachments({ request, source, target, onClose }: EditAttachmentsProps) {
  const fields = useAttachmentFields(source, target, request);
  const path = { project: source.project_id, request: String(request.number) };
  const [editedKey] = useState(attachmentsKey(request));
  const save = async () => {
    if (attachmentsKey(request) !== editedKey) {
      throw new Error('Someone has changed the script or the rules. Copy your edits, and open this dialog again.');
    }
    const { script = null, masking_rules = null } = fields.read();
    const body = { merge_request: { script, masking_rules } };
    await api.request('PATCH /projects/:project/merge_requests/:request', { ...path, body });
  };
  return (
    <Dialog
      title={`Script and rules of #${request.number}`}
      verb="Save"
      command={['merge-requests', 'update', path.request, ...fields.words]}
      onConfirm={save}
      onClose={onClose}
    >
      <p>The request then needs a new review.</p>
      {fields.view}
    </Dialog>
  );
}
