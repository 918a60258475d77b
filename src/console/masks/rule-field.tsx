/** The input of a masking rule: a list of the rules that are one word, and a text for all others. */
import { PLAUSIBLE_KINDS } from '../../api/masks/rules.ts';
import { Choice } from '../parts/field.tsx';

const WORDS: Readonly<Record<string, string>> = {
  keep: 'the original value',
  null: 'no value',
  hash: 'one to one, in the same format',
  scramble: 'the same type and shape',
  shift: 'a moved date',
  ...Object.fromEntries(PLAUSIBLE_KINDS.map((kind) => [kind, 'an invented value'])),
};
/** The other forms of a rule, each with a text to start from. */
const FORMS: Readonly<Record<string, string>> = {
  constant: '{ constant: "" }',
  password: '{ password: development }',
  json: '{ json: { "*": scramble } }',
  sql: '{ sql: "NULL" }',
};
const OTHER = 'other';

interface RuleFieldProps {
  readonly text: string;
  /** True while the user edits the text, which then stays visible even if it is one word. */
  readonly isTyped: boolean;
  readonly onChoose: (word: string) => void;
  readonly onType: (text: string) => void;
}

export function RuleField({ text, isTyped, onChoose, onType }: RuleFieldProps) {
  const isWord = !isTyped && Object.hasOwn(WORDS, text);
  const form = Object.keys(FORMS).find((each) => each === /^\W*(\w+):/.exec(text)?.[1]) ?? OTHER;
  return (
    <>
      <Choice
        label="Rule"
        value={isWord ? text : form}
        options={[
          ...Object.entries(WORDS).map(([word, meaning]) => [word, `${word}: ${meaning}`] as const),
          ...[...Object.keys(FORMS), OTHER].map((each) => [each, `${each}…`] as const),
        ]}
        onChange={(value) => (Object.hasOwn(WORDS, value) ? onChoose(value) : onType(FORMS[value] ?? text))}
      />
      {!isWord && (
        <label class="field">
          As written in the file
          <textarea rows={2} spellcheck={false} value={text} onInput={(event) => onType(event.currentTarget.value)} />
        </label>
      )}
    </>
  );
}
