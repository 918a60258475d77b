/**
 * Drafts and reviews masking rules. On an ordinary branch, the rules create a masked copy of it. On a masked branch,
 * they replace its rules.
 */
import { useMutation } from '@tanstack/preact-query';
import { useEffect, useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import { RulesFile } from '../../api/client/rules-file.ts';
import { parseRules } from '../../api/masks/rules-document.ts';
import type { Branch } from '../../api/v2/branches.ts';
import { allows, branchParams } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { formatCount } from '../../base/format.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { useBranches } from '../parts/branches.ts';
import { Command } from '../parts/command.tsx';
import { TextField } from '../parts/field.tsx';
import { FileText } from '../parts/file-text.tsx';
import { useMasking } from '../parts/masking.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { rulesDrafts } from '../session.ts';
import { ColumnReview } from './column-review.tsx';
import { DownloadRules, useRulesCheck, useRulesUse } from './rules-actions.tsx';
import { type ReviewedColumn, RULES_FILE, RulesReview } from './rules-review.ts';

const SAVE_DELAY_MS = 1000;

export function RulesPage({ project, branchId }: { readonly project: Project; readonly branchId: string | undefined }) {
  const { canOnBranch } = useAccess();
  const branches = useBranches(project.id).data?.branches ?? [];
  const branch = branches.find(({ id }) => id === branchId);
  const masked = branch?.init_source === 'masked' ? branch : undefined;
  const masking = useMasking(masked);
  if (branch === undefined || (masked !== undefined && masking === undefined)) return <Loading />;
  const source = masked === undefined ? branch : branches.find(({ id }) => id === masking!.source_branch_id);
  if (source !== undefined && allows(source, 'mask') && canOnBranch('masks.manage', source)) {
    return <Rules {...{ source, masked }} />;
  }
  return (
    <Empty>
      {source === undefined
        ? `The source of ${branch.name} was deleted, so its rules cannot change.`
        : allows(source, 'mask')
          ? `Only a maintainer can mask ${source.name}.`
          : `${source.name} has or had shards, so it cannot be masked.`}{' '}
      <Link href={`/${project.id}/masking`}>Masked branches</Link>
    </Empty>
  );
}

interface RulesProps {
  readonly source: Branch;
  /** The branch whose rules are replaced, if it exists already. */
  readonly masked: Branch | undefined;
}

function Rules({ source, masked }: RulesProps) {
  // The rules of an existing branch always start from the user's file, because a saved draft could be older than it.
  const [text, setText] = useState(() => (masked === undefined ? rulesDrafts.load(source.id) : ''));
  const [isResumed, setIsResumed] = useState(text !== '');
  const [reference, setReference] = useState('');
  const draft = useMutation({
    mutationFn: async (given: { readonly text: string; readonly reference: string }) => {
      const file = given.text.trim() === '' ? undefined : new RulesFile(RULES_FILE, given.text);
      const query = { reference: given.reference.trim() || (file && parseRules(file.document).reference) };
      const route = 'GET /projects/:project/branches/:branch/masks/suggestions';
      const { tables } = await api.request(route, { ...branchParams(source), query });
      return new RulesReview(tables, file, query.reference);
    },
  });
  useEffect(() => void (text !== '' && draft.mutate({ text, reference })), []);
  const review = draft.data;
  const submit = (event: Event) => {
    event.preventDefault();
    if (draft.isPending) return;
    setIsResumed(false);
    draft.mutate({ text, reference });
  };
  const edit = () => {
    setText(review!.text);
    setReference('');
    draft.reset();
  };
  const discard = () => {
    rulesDrafts.end(source.id, review?.text ?? rulesDrafts.load(source.id));
    setIsResumed(false);
    setText('');
    draft.reset();
  };
  const named = reference.trim() === '' ? [] : ['--reference', reference.trim()];
  return (
    <div class="page wide">
      <h1>Masking rules {masked === undefined ? `for ${source.name}` : `of ${masked.name}`}</h1>
      {isResumed && (
        <p class="caution" role="note">
          You are continuing a draft that this browser saved earlier. It lacks any rule changes made elsewhere.{' '}
          <button type="button" class="small" onClick={discard}>
            Discard the draft
          </button>
        </p>
      )}
      {review !== undefined && <Review {...{ source, masked, review }} onEdit={edit} />}
      {review === undefined && (
        <form class="rules-start" onSubmit={submit}>
          <p>
            Strata drafts a rule for each column of {source.name} that has none, from the schema and a sample of the
            rows. You then review the draft. Nothing is copied yet.
          </p>
          <FileText
            label="Rules file"
            hint={
              masked === undefined
                ? 'Optional. Leave it empty for a new draft.'
                : `Load the file with the current rules of ${masked.name}. It replaces all of them.`
            }
            isRequired={masked !== undefined}
            value={text}
            onChange={setText}
          />
          <TextField
            label="Reference"
            value={reference}
            onChange={setReference}
            hint="Optional. A project or branch that has only your migrations and seeds. Its values are kept."
          />
          <Command words={['masks', 'suggest', source.name, '--file', RULES_FILE, ...named]} />
          {draft.error !== null && <Failure error={draft.error} />}
          <div class="buttons">
            <button type="submit" class="primary">
              Draft the rules
            </button>
            <span role="status">{draft.isPending && `Sampling the tables of ${source.name}…`}</span>
          </div>
        </form>
      )}
    </div>
  );
}

interface ReviewProps extends RulesProps {
  readonly review: RulesReview;
  readonly onEdit: () => void;
}

function Review({ source, masked, review, onEdit }: ReviewProps) {
  const [revision, setRevision] = useState(0);
  const [wanted, setWanted] = useState<{ readonly column: ReviewedColumn }>();
  const isUnsaved = useSavedDraft(review, masked === undefined ? source.id : undefined, revision);
  const check = useRulesCheck(source, review, revision, (column) => setWanted({ column }));
  const use = useRulesUse(source, masked, review, check.dismiss);
  const doubtCount = review.doubtful.length;
  return (
    <>
      <p role="status">
        <b>{doubtCount === 0 ? 'No marked rule is left.' : `${formatCount(doubtCount, 'rule')} to review.`}</b> Check
        the kept columns too: developers see their real values.
      </p>
      <div class="buttons rules-actions">
        <button type="button" onClick={onEdit}>
          Edit the file
        </button>
        <DownloadRules review={review} />
        {check.button}
        {use.button}
      </div>
      {isUnsaved && <Failure error="The browser cannot store this draft. Download it before you leave the page." />}
      {use.view}
      {check.view}
      <ColumnReview {...{ source, review, wanted }} onChange={() => setRevision((now) => now + 1)} />
    </>
  );
}

/** Keeps the draft in the browser, so that a review survives a reload. Returns true if that has failed. */
function useSavedDraft(review: RulesReview, sourceId: string | undefined, revision: number): boolean {
  const [hasFailed, setHasFailed] = useState(false);
  const save = () => {
    try {
      if (sourceId !== undefined) rulesDrafts.save(sourceId, review.text);
      setHasFailed(false);
    } catch {
      setHasFailed(true);
    }
  };
  useEffect(() => {
    const timer = setTimeout(save, SAVE_DELAY_MS);
    return () => clearTimeout(timer);
  }, [revision]);
  useEffect(() => {
    addEventListener('pagehide', save);
    return () => {
      removeEventListener('pagehide', save);
      save();
    };
  }, []);
  return hasFailed;
}
