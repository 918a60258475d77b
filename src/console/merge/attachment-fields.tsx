/** The form fields for a merge request's migration script and proposed masking rules. */
import { useState } from 'preact/hooks';
import { stringify } from 'yaml';
import { RulesFile } from '../../api/client/rules-file.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { MergeRequest } from '../../api/v2/merges.ts';
import { useApi } from '../api.ts';
import { useBranchPairs } from '../branches/merge-link.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { FileText } from '../parts/file-text.tsx';

/** Returns the fields, their CLI options, and a function that reads them, which throws if the rules are invalid. */
export function useAttachmentFields(source: Branch, target: Branch | undefined, request?: MergeRequest) {
  const [sql, setSql] = useState(request?.script?.sql ?? '');
  const [database, setDatabase] = useState(request?.script?.db_name ?? '');
  const [role, setRole] = useState(request?.script?.role_name ?? '');
  const [rules, setRules] = useState(() => (request?.masking_rules ? stringify(request.masking_rules) : ''));
  const { data } = useApi('GET /projects/:project/branches/:branch/databases', branchParams(source));
  const names = data?.databases.map(({ name }) => name) ?? [];
  const [hasScript, hasRules] = [sql.trim() !== '', rules.trim() !== ''];
  const pairs = useBranchPairs(source.project_id);
  const needsScript = pairs.needsScript(source, target);
  const read = () => ({
    script: hasScript ? { sql, db_name: database || undefined, role_name: role || undefined } : undefined,
    masking_rules: hasRules ? new RulesFile('Masking rules', rules).document : undefined,
  });
  const words = [
    ...(hasScript ? ['--script', 'FILE'] : []),
    ...(hasScript && database !== '' ? ['--database', database] : []),
    ...(hasScript && role !== '' ? ['--role', role] : []),
    ...(hasRules ? ['--masking-rules', 'FILE'] : []),
  ];
  const view = (
    <>
      {(hasScript || pairs.acceptsScript(source, target)) && (
        <FileText
          label="Migration script"
          hint={
            needsScript
              ? `Required, because ${source.name} cannot be merged into ${target!.name}.`
              : 'Optional. The approval runs this SQL instead of a merge. Use it to convert or backfill data.'
          }
          isRequired={needsScript}
          value={sql}
          onChange={setSql}
        />
      )}
      {hasScript && (
        <div class="toolbar">
          {names.length > 1 && (
            <Choice
              label="Database"
              value={database}
              options={[['', 'Select a database'], ...names.map((name) => [name, name] as const)]}
              onChange={setDatabase}
            />
          )}
          <TextField label="Run as role" value={role} onChange={setRole} placeholder="The database’s owner" />
        </div>
      )}
      <FileText
        label="Masking rules"
        hint="Optional. Rules for the new columns, as in a rules file, so that masked branches keep refreshing."
        placeholder={stringify({
          databases: { [names[0] ?? 'shop']: { tables: { 'public.users': { fax: 'phone' } } } },
        })}
        value={rules}
        onChange={setRules}
      />
    </>
  );
  return { view, words, hasScript, read };
}
